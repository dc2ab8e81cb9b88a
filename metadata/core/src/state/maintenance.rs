//! Maintenance of single hosts. It has no events, as older clients could not decode them.

use super::{Change, State};
use crate::model::{Command, Maintenance, Refusal};

impl State {
    pub(super) fn set_maintenance(
        &mut self,
        host: String,
        until_ms: Option<u64>,
    ) -> Result<Change, Refusal> {
        let mut hosts = self.maintenance.clone().unwrap_or_default();
        match until_ms {
            None => hosts.remove(&host),
            Some(until_ms) if self.peers.values().any(|peer| peer.host() == host) => {
                hosts.insert(host, until_ms)
            }
            Some(_) => return Err(Refusal::NoSuchPeer),
        };
        self.replace_maintenance(hosts)
    }

    pub(super) fn expire_maintenance(&mut self, now_ms: u64) -> Result<Change, Refusal> {
        let mut hosts = self.maintenance.clone().unwrap_or_default();
        hosts.retain(|_, until_ms| *until_ms > now_ms);
        self.replace_maintenance(hosts)
    }

    pub(super) fn next_maintenance_command(&self, now_ms: u64) -> Option<Command> {
        let is_due = self.maintenance.as_ref()?.values().any(|until_ms| *until_ms <= now_ms);
        is_due.then_some(Command::ExpireMaintenance { now_ms })
    }

    fn replace_maintenance(&mut self, hosts: Maintenance) -> Result<Change, Refusal> {
        let hosts = (!hosts.is_empty()).then_some(hosts);
        if hosts == self.maintenance {
            return Change::nothing();
        }
        self.maintenance = hosts;
        Change::done(Vec::new())
    }
}
