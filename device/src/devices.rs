//! Opens devices. All devices of a process with the same name share one open volume.

use std::sync::Arc;

use torus_volume::{OpenError, Options, Services};

use crate::device::Device;
use crate::reopening::Opener;
use crate::slots::Slots;

/// The volumes and snapshots of a cluster.
pub struct Devices {
    pub(crate) opener: Opener,
    slots: Slots,
}

impl Devices {
    pub fn new(services: Services, options: Options) -> Self {
        Self { opener: Opener::new(services, options), slots: Slots::default() }
    }

    pub fn services(&self) -> &Services {
        &self.opener.services
    }

    /// What volumes are opened with.
    pub fn options(&self) -> &Options {
        &self.opener.options
    }

    /// Opens `VOLUME` or `VOLUME@SNAPSHOT` for this process, or shares the one that is open. No other process can open
    /// the volume until all its devices are [released](Device::release). Any number can open a snapshot.
    pub async fn open(&self, name: &str) -> Result<Device, OpenError> {
        self.open_by(&self.opener, name).await
    }

    /// Like [`open`](Self::open), for a client that is not connected, and so cannot be told of lost writes.
    pub async fn open_if_whole(&self, name: &str) -> Result<Device, OpenError> {
        let mut opener = self.opener.clone();
        opener.options.must_be_whole = true;
        opener.asks_for_lock = false;
        self.open_by(&opener, name).await
    }

    pub(crate) async fn open_by(&self, opener: &Opener, name: &str) -> Result<Device, OpenError> {
        let slot = self.slots.get(name);
        let mut held = slot.held.lock().await;
        let shared = match &held.volume {
            Some(reopening) => {
                reopening.current().await.map(|volume| (Arc::clone(reopening), volume))
            }
            None => None,
        };
        let (reopening, volume) = match shared {
            Some(shared) => shared,
            None => {
                let (reopening, volume) = opener.open(name).await?;
                tracing::info!(volume = name, "opened");
                (Arc::clone(held.volume.insert(Arc::new(reopening))), volume)
            }
        };
        held.users += 1;
        drop(held);
        Ok(Device::new(name, reopening, &volume, slot))
    }
}
