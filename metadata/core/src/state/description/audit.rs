//! The parts of which the texts of the audit trail are made.

use std::fmt::Display;
use std::mem::discriminant;
use std::time::{Duration, UNIX_EPOCH};

use torus_blockstore::{Epoch, PeerId, Size, VolumeId};
use uuid::Uuid;

use crate::model::{
    ClusterSetting, Healing, LoginId, Moment, Past, Provision, RecordEdit, Ring, Snapshot,
    SnapshotId, Task, VolumeDefaults, VolumeSetting,
};
use crate::state::State;

/// Gives the objects of a command their names.
pub(crate) struct AuditContext<'a> {
    /// The state before the command.
    pub(crate) state: &'a State,
    /// Whether a user sends the command, rather than a daemon.
    pub(crate) is_by_user: bool,
}

impl AuditContext<'_> {
    pub(super) fn volume(&self, id: &VolumeId) -> String {
        let volume = self.state.volumes.get(id).or(self.state.trash.get(id));
        volume.map_or_else(|| format!("with ID {id}"), |volume| volume.name.clone())
    }

    pub(super) fn volumes<'a>(&self, ids: impl IntoIterator<Item = &'a VolumeId>) -> String {
        list(ids.into_iter().map(|id| self.volume(id)))
    }

    pub(super) fn snapshot(&self, volume: &VolumeId, id: SnapshotId) -> String {
        let found = self
            .state
            .volumes
            .get(volume)
            .and_then(|it| it.listed_snapshots().find(|it| it.id == id));
        let snapshot = found.map_or_else(|| id.to_string(), |found| found.name.clone());
        format!("{}@{snapshot}", self.volume(volume))
    }

    pub(super) fn peer(&self, id: PeerId) -> String {
        let known = self.state.peers.get(&id);
        known.map_or_else(|| id.to_string(), |peer| format!("{id} at {}", peer.address))
    }

    pub(super) fn credentials(&self, id: Uuid) -> String {
        let known = self.state.find_credentials(id);
        known.map_or_else(|| id.to_string(), |known| format!("{id} of {}", known.user))
    }

    pub(super) fn login(&self, id: LoginId) -> String {
        let known = self
            .state
            .find_login(id)
            .and_then(|it| Some((it, self.state.find_credentials(it.credentials.0)?)));
        known.map_or_else(
            || format!("login {}", id.0),
            |(it, owner)| format!("{} {} of {}", it.kind.name(), id.0, owner.user),
        )
    }

    /// `None` for the points of a history.
    pub(super) fn new_snapshot(&self, volume: &VolumeId, name: &str) -> Option<String> {
        let is_point = name.starts_with(Snapshot::POINT);
        (!is_point).then(|| format!("create snapshot {}@{name}", self.volume(volume)))
    }

    pub(super) fn provision(&self, new: &Provision) -> String {
        let origin = match (new.source, new.as_of) {
            (Some((volume, _)), Some(second)) => {
                format!("from {} as of {}", self.volume(&volume), utc(second))
            }
            (Some((volume, id)), None) => format!("from {}", self.snapshot(&volume, id)),
            (None, _) => format!("of {}", Size(new.size)),
        };
        format!("create volume {} {origin}", new.name)
    }

    pub(super) fn task(&self, volumes: &[VolumeId], task: &Task) -> String {
        let volumes = self.volumes(volumes);
        match task {
            Task::Snapshot { name, .. } => format!("create snapshot {name} of {volumes}"),
            Task::Resize { size, .. } => format!("resize volume {volumes} to {}", Size(*size)),
            Task::Flatten => format!("flatten volume {volumes}"),
        }
    }

    pub(super) fn rewind(&self, targets: &[(VolumeId, Epoch, Past)]) -> String {
        list(targets.iter().map(|(volume, _, past)| match past {
            Past::Second(second) => {
                format!("rewind volume {} to {}", self.volume(volume), utc(*second))
            }
            Past::Snapshot(id) => format!("restore snapshot {}", self.snapshot(volume, *id)),
        }))
    }

    pub(super) fn kept_moments(&self, name: &str, all: &[(VolumeId, Moment, u64)]) -> String {
        list(all.iter().map(|(volume, moment, _)| {
            format!("create snapshot {}@{name} as of {}", self.volume(volume), utc(moment.second))
        }))
    }

    pub(super) fn ring_changes(&self, new: &Ring) -> String {
        let changes = ring_changes(self.state, new);
        changes.unwrap_or_else(|| format!("change the ring to version {}", new.version))
    }

    pub(super) fn healing_changes(&self, new: Healing) -> Option<String> {
        setting_changes(&self.state.healing, &self.state.healing.changed_to(new))
    }

    pub(super) fn cluster_changes(&self, settings: &[ClusterSetting]) -> Option<String> {
        let commands = self.state.commands_for(settings);
        let texts = list(commands.iter().filter_map(|it| it.description().audit_text(self)));
        (!texts.is_empty()).then_some(texts)
    }

    pub(super) fn default_changes(&self, new: &VolumeDefaults) -> Option<String> {
        let former = self.state.defaults.settings();
        let changed = list(new.settings().into_iter().filter(|it| !former.contains(it)));
        (!changed.is_empty()).then(|| format!("set the default of new volumes to {changed}"))
    }
}

pub(super) fn receiver_change(edit: &RecordEdit) -> String {
    let verb = match (edit.former, &edit.value) {
        (_, None) => "remove",
        (None, _) => "add",
        _ => "test",
    };
    format!("{verb} receiver {} of notifications", edit.key)
}

/// An entry has a limited size, and neither repetitions nor labels may push another setting out of it.
pub(super) fn effective(settings: &[VolumeSetting]) -> String {
    let (labels, all): (Vec<_>, Vec<_>) =
        settings.iter().partition(|it| matches!(it, VolumeSetting::Label(..)));
    let mut others = Vec::<&VolumeSetting>::new();
    for setting in all {
        others.retain(|earlier| discriminant(*earlier) != discriminant(setting));
        others.push(setting);
    }
    list(others.into_iter().chain(labels))
}

fn list(items: impl Iterator<Item = impl Display>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

fn utc(second: u64) -> impl Display {
    // The end of the year 9999: the formatter fails on later times.
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(second.min(253_402_300_799)))
}

/// How a ring differs from the current one.
fn ring_changes(state: &State, new: &Ring) -> Option<String> {
    let old = state.rings.get(&state.ring)?;
    let block_size = state.global.as_ref()?.block_size;
    let name = |id: PeerId| {
        state.peers.get(&id).map_or_else(|| id.to_string(), |peer| peer.address.clone())
    };
    let mut changes = Vec::new();
    for member in &new.members {
        let peer = name(member.peer);
        let weight = Size(member.size().saturating_mul(block_size.into()));
        match old.members.iter().find(|former| former.peer == member.peer) {
            None => changes.push(format!("add peer {peer}")),
            Some(former) if former.weight != member.weight && former.size() != member.size() => {
                changes.push(format!("set the weight of peer {peer} to {weight}"))
            }
            Some(_) => {}
        }
    }
    let gone =
        old.members.iter().filter(|former| new.members.iter().all(|it| it.peer != former.peer));
    changes.extend(gone.map(|member| format!("drain peer {}", name(member.peer))));
    let weights = |ring: &Ring| Vec::from_iter(ring.members.iter().map(|it| it.weight));
    if changes.is_empty() && weights(old) != weights(new) {
        changes.push("balance the ring".to_owned());
    }
    if new.replication != old.replication {
        changes.push(format!("set the replication to {}", new.replication));
    }
    (!changes.is_empty()).then(|| changes.join(", "))
}

/// The settings that differ, with the names of `torusctl cluster`.
fn setting_changes(old: &Healing, new: &Healing) -> Option<String> {
    let texts = |it: &Healing| {
        let after = it.after_ms.map(|ms| format!("{:?}", Duration::from_millis(ms)));
        let [rate, least] = [it.rebuild_rate, it.rebuild_rate_min]
            .map(|rate| rate.map(|rate| format!("{}/s", Size(rate))));
        [
            format!("maintenance {}", if it.is_in_maintenance { "on" } else { "off" }),
            format!("set heal-after to {}", after.as_deref().unwrap_or("off")),
            format!("set rebuild-rate to {}", rate.as_deref().unwrap_or("auto")),
            format!("set min-rebuild-rate to {}", least.as_deref().unwrap_or("auto")),
            format!("set balance to {}", if it.balances() { "on" } else { "off" }),
            format!("set slow-peers to {}", it.slow_peers.unwrap_or_default().name()),
        ]
    };
    let former = texts(old);
    let changes: Vec<_> = texts(new).into_iter().filter(|text| !former.contains(text)).collect();
    (!changes.is_empty()).then(|| changes.join(", "))
}
