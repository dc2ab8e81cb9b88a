//! The user of a volume, with a client on each of two hosts that share it.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::{sleep, timeout};
use torus_blockstore::VolumeId;
use torus_device::{Device, Devices};
use torus_metadata::{Command, Task, Volume, WriterRequest};
use torus_simulation::Chance;
use torus_volume::{Content as Piece, Options, PAGE, Prepared, SnapshotHook};

use super::history::{Content, History};
use super::site::Site;
use super::{Checked, PAGES, World, line, persist, require};
use crate::cluster::{Client, KEY};

/// How long a client waits for a request before it is killed.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Delays the snapshots of every other volume, so that writes, handovers and crashes come between a request and its start.
#[derive(Debug)]
struct SlowFreeze;

impl SnapshotHook for SlowFreeze {
    fn applies_to(&self, volume: &Volume) -> bool {
        volume.id.get() % 2 == 1
    }

    fn prepare(
        self: Arc<Self>,
        volume: &Volume,
        request: &WriterRequest,
    ) -> Option<BoxFuture<'static, Option<Prepared>>> {
        let Task::Snapshot { created_ms, .. } = request.task else { return None };
        let freezing = sleep(Duration::from_millis(created_ms % 1500));
        self.applies_to(volume).then(|| freezing.map(|()| Some(Box::new(()) as Prepared)).boxed())
    }
}

/// A client with an open device. Dropping it kills the client.
pub(super) struct Session {
    pub(super) device: Device,
    _client: Client,
}

impl Session {
    /// Opens a volume or a snapshot on a host of clients.
    pub(super) async fn open(site: &Site, host: u32, name: &str) -> Checked<Self> {
        let client = site.cluster.client(host);
        let devices = Devices::new(
            client.services.clone(),
            Options {
                is_shared: true,
                owner: host.to_string(),
                snapshot_hook: Some(Arc::new(SlowFreeze)),
                ..client.options.clone()
            },
        );
        let device =
            timeout(REQUEST_TIMEOUT, devices.open(name)).await.map_err(line)?.map_err(line)?;
        Ok(Self { device, _client: client })
    }

    /// A page that is not one number throughout reads as `u64::MAX`, which nobody writes.
    pub(super) async fn read(&self) -> Checked<Content> {
        let length = u32::try_from(self.device.size()).map_err(line)?;
        let pieces = timeout(REQUEST_TIMEOUT, self.device.read(0, length))
            .await
            .map_err(line)?
            .map_err(line)?;
        let bytes = pieces.into_iter().map(Piece::into_bytes).collect::<Vec<_>>().concat();
        Ok(std::array::from_fn(|at| {
            let found = bytes.chunks(PAGE as usize).nth(at).unwrap_or_default();
            let number = found.first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
            if !found.is_empty() && self.page(at, number) == found { number } else { u64::MAX }
        }))
    }

    pub(super) async fn write(&self, at: usize, number: u64, fua: bool) -> Checked {
        let write = self.device.write(at as u64 * u64::from(PAGE), self.page(at, number), fua);
        timeout(REQUEST_TIMEOUT, write).await.map_err(line)?.map_err(line)
    }

    /// The volume may end within its last page.
    fn page(&self, at: usize, number: u64) -> Bytes {
        let rest = self.device.size().saturating_sub(at as u64 * u64::from(PAGE));
        page(number).slice(..usize::try_from(rest.min(PAGE.into())).unwrap_or(0))
    }

    pub(super) async fn close(self) -> Checked {
        timeout(REQUEST_TIMEOUT, self.device.release()).await.map_err(line)?.map_err(line)
    }
}

pub(super) fn page(number: u64) -> Bytes {
    number.to_le_bytes().repeat(PAGE as usize / 8).into()
}

/// Opens a volume or a snapshot, reads it and closes it.
pub(super) async fn read_once(site: &Site, host: u32, name: &str) -> Checked<Content> {
    let session = Session::open(site, host, name).await?;
    let content = session.read().await?;
    session.close().await.map(|()| content)
}

/// A volume that was deleted, and is kept for its clone.
pub(super) struct Retired {
    pub(super) name: String,
    pub(super) history: History,
    /// Its backups at that time.
    pub(super) backups: Vec<String>,
}

pub(super) struct Tenant<'a> {
    pub(super) world: &'a World,
    pub(super) chance: Chance,
    number: u32,
    serial: Cell<u64>,
    /// The name of its volume, and the site at which that can be written.
    pub(super) name: String,
    pub(super) site: &'a Site,
    pub(super) history: History,
    pub(super) sessions: [Option<Session>; 2],
    pub(super) mirror: Option<String>,
    /// Clones that were deleted, with their content.
    pub(super) trashed: Vec<(VolumeId, Content)>,
    pub(super) retired: Vec<Retired>,
}

impl<'a> Tenant<'a> {
    /// It has no volume yet.
    pub(super) fn new(world: &'a World, number: u32) -> Self {
        Self {
            world,
            chance: Chance::new(world.context.seed, &format!("tenant {number}")),
            number,
            serial: Cell::new(0),
            name: String::new(),
            site: &world.sites[0],
            history: History::new(),
            sessions: [None, None],
            mirror: None,
            trashed: Vec::new(),
            retired: Vec::new(),
        }
    }

    /// Takes random steps, and leaves its volume closed and without a mirror or a schedule.
    pub(super) async fn run(world: &'a World, number: u32) -> Checked<Self> {
        let mut tenant = Self::new(world, number);
        tenant.create_volume().await?;
        for _ in 0..tenant.chance.within(8..24) {
            sleep(tenant.chance.millis(0..3000)).await;
            Box::pin(tenant.step()).await?;
        }
        tenant.finish().await?;
        Ok(tenant)
    }

    /// A number that is used nowhere else.
    pub(super) fn unique(&self) -> u64 {
        self.serial.update(|last| last + 1);
        2 * self.serial.get() + u64::from(self.number)
    }

    /// One of its two hosts.
    pub(super) fn host(&self, which: usize) -> u32 {
        2 * self.number + u32::from(which == 1)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.world.outside.now_ms()
    }

    pub(super) fn note(&self, event: &'static str) {
        self.world.context.trace.sometimes(event);
    }

    pub(super) fn some_page(&self) -> usize {
        usize::try_from(self.chance.within(0..PAGES as u64)).unwrap_or(0)
    }

    pub(super) async fn volume(&self) -> Checked<Volume> {
        self.site.volume(&self.name).await
    }

    pub(super) async fn create_volume(&mut self) -> Checked {
        let number = self.unique();
        self.name = format!("disk-{number}");
        // The last page has one to eight sectors.
        let size = PAGES as u64 * u64::from(PAGE) - number % 8 * 512;
        let key = self.world.context.swarm.encrypted.then_some(KEY);
        self.site
            .execute(Command::CreateVolume { name: self.name.clone(), size, spec: None, key })
            .await?;
        self.write(0, 0..PAGES).await
    }

    /// Reads the volume on a host and checks it. A client that fails is replaced.
    pub(super) async fn verify(&mut self, host: usize) -> Checked {
        let found = self.read(host).await?;
        self.history.check_present(&found).map_err(|what| format!("{}: {what}", self.name))?;
        self.history.settle(found, self.now_ms());
        Ok(())
    }

    /// Reads content that is durable.
    pub(super) async fn read(&mut self, host: usize) -> Checked<Content> {
        persist(&format!("reading {}", self.name), async || {
            let session = match self.sessions[host].take() {
                Some(session) => session,
                None => Session::open(self.site, self.host(host), &self.name).await?,
            };
            let content = session.read().await?;
            timeout(REQUEST_TIMEOUT, session.device.flush()).await.map_err(line)?.map_err(line)?;
            self.sessions[host] = Some(session);
            Ok(content)
        })
        .await
    }

    /// Writes pages one by one, the last with FUA. A fault or a full cluster may end that early.
    pub(super) async fn write(&mut self, host: usize, pages: Range<usize>) -> Checked {
        self.verify(host).await?;
        let session = self.sessions[host].take().expect("it has just been used");
        let mut content = self.history.newest();
        for at in pages.clone() {
            content[at] = self.unique();
            self.history.add(content);
            if session.write(at, content[at], at + 1 == pages.end).await.is_err() {
                drop(session);
                return self.verify(host).await;
            }
        }
        self.history.settle(content, self.now_ms());
        self.sessions[host] = Some(session);
        Ok(())
    }

    /// Ends its clients, and returns when the volume has no log to recover.
    pub(super) async fn close(&mut self) -> Checked {
        for session in std::mem::take(&mut self.sessions).into_iter().flatten() {
            // The next client recovers what this one leaves.
            let _ = session.close().await;
        }
        persist(&format!("closing {}", self.name), async || {
            if self.volume().await?.closed_head().is_none() {
                read_once(self.site, self.host(0), &self.name).await?;
            }
            require(self.volume().await?.closed_head().is_some(), "it is open")
        })
        .await
    }
}
