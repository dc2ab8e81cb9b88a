//! `torusctl disk add` and `replace`: a plan is checked as a whole, and only then carried out.
//!
//! A [`Draft`] changes nothing, and it is the only way to get a plan. The code that formats is private to this module, and
//! only a plan runs it. So a command that is refused has erased nothing.

mod format;
mod place;

use torus_blockstore::DiskClass;
use torus_client::Failure;
use torus_client::metadata::Daemon;
use torus_client::peer_name::PeerName;
use torus_client::peers::add;
use torus_client::peers::leave::Successor;

use self::place::Place;
pub(super) use self::place::Target;
use super::access::Session;
use super::add::NewDaemon;
use super::host::{Disk, Host};
use super::leave::{self, OldDisk};
use super::tenant::Roster;
use crate::ctl::arguments::{Loss, NewDisk};
use crate::report::Report;

/// A change that the host, the cluster and the user have agreed to.
pub(super) struct Plan<'a> {
    host: &'a Host,
    /// `None`: its daemon is the first of a new cluster.
    session: Option<&'a Session>,
    place: Place,
    pub(super) daemon: NewDaemon<'a>,
    old: Option<OldDisk<'a>>,
}

/// A plan that the user has not agreed to yet.
pub(super) struct Draft<'a>(Plan<'a>);

impl<'a> Draft<'a> {
    /// Checks the place, the daemon, its size and the departure of the old disk.
    pub(super) async fn check(
        host: &'a Host,
        session: Option<&'a Session>,
        target: Target,
        new: &NewDisk,
        replaced: Option<(&'a Disk, Loss)>,
    ) -> Result<Self, Failure> {
        let old = match session.zip(replaced) {
            Some((session, (disk, loss))) => Some(OldDisk::probe(host, session, disk, loss).await?),
            None => None,
        };
        let failed = old.filter(OldDisk::has_failed).map(|old| old.disk);
        // A failed peer leaves before anything is erased, so its own device can be used anew.
        let leaving = failed.and_then(|disk| disk.peer.as_ref()).and_then(Daemon::peer);
        let roster = Roster::of(host, session.map(|it| &it.metadata)).without(leaving);
        let place = Place::check(target, roster, new)?;
        let dir = place.data_dir()?;
        if let Some(old) = old {
            old.check_other(&dir.path)?;
        }
        let daemon = NewDaemon::new(host, session, &dir, new, failed).await?;
        let mut successor = None;
        if daemon.is_new() {
            let class = place.is_rotational(&host.devices).map(DiskClass::of_disk);
            successor = Some(Successor {
                address: daemon.address.clone(),
                size: place.store_size(daemon.size)?,
                class: new.class.clone().or(class),
            });
        }
        if let Some(old) = old {
            old.check(successor.as_ref()).await?;
        }
        Ok(Self(Plan { host, session, place, daemon, old }))
    }

    pub(super) fn daemon(&self) -> &NewDaemon<'a> {
        &self.0.daemon
    }

    /// Asks the user if a device is to be erased.
    pub(super) fn confirm(self, new: &NewDisk) -> Result<Plan<'a>, Failure> {
        self.0.place.confirm(new)?;
        Ok(self.0)
    }
}

impl Plan<'_> {
    pub(super) async fn carry_out(self, session: &Session) -> Result<Report, Failure> {
        let Self { daemon, .. } = &self;
        let join = async {
            self.start().await?;
            let name = PeerName::Address(daemon.address.clone());
            add::named(&session.cluster, &[name]).await
        };
        let (old, to_do) = match self.old {
            None => {
                join.await?;
                return Ok(daemon.report(session).await?.into());
            }
            // The old peer leaves first, so that the new one can have its address: firewalls, clients and monitoring need
            // no change.
            Some(old) if old.has_failed() => {
                let to_do = old.give_up(daemon).await?;
                let step =
                    "the old disk has left the cluster, so continue with 'torusctl disk add'";
                join.await.map_err(|failure| failure.context(step))?;
                (old, to_do)
            }
            Some(old) => {
                self.start().await?;
                (old, old.hand_over(daemon).await?)
            }
        };
        Ok(leave::report(old.disk, Some(&daemon.dir), to_do, daemon.report(session).await?))
    }

    /// Makes the data directory, and starts the daemon in it.
    pub(super) async fn start(&self) -> Result<(), Failure> {
        self.place.prepare(self.host, self.session).await?;
        let Err(failure) = self.daemon.start().await else { return Ok(()) };
        Err(match self.place.undo().await {
            Ok(()) => failure,
            Err(second) => failure.with_hint(format!("cleaning up failed too: {}", second.line())),
        })
    }
}
