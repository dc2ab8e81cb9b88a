//! The texts of the audit trail.

use std::time::{Duration, UNIX_EPOCH};

use torus_blockstore::{PeerId, Size, VolumeId};
use torus_dial::User;

use crate::model::{Command, Healing, Past, Ring, Snapshot, Task};
use crate::state::State;

/// Says what a command of an administrator changes. `None` for what clients and daemons do all the time. There is no
/// default, so that the audit trail misses no new command.
#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(super) fn describe(state: &State, command: &Command, user: Option<&User>) -> Option<String> {
    let name = |id: &VolumeId| {
        let volume = state.volumes.get(id).or(state.trash.get(id));
        volume.map_or_else(|| format!("with ID {id}"), |volume| volume.name.clone())
    };
    let snapshot = |volume: &VolumeId, id| {
        let snapshots = state.volumes.get(volume).map(|volume| &*volume.snapshots);
        let found = snapshots.unwrap_or_default().iter().find(|snapshot| snapshot.id == id);
        let snapshot = found.map_or_else(|| format!("{}", id.0), |found| found.name.clone());
        format!("{}@{snapshot}", name(volume))
    };
    Some(match command {
        Command::CommitSnapshot { name, .. }
        | Command::SnapshotClosed { name, .. }
        | Command::AskWriters { task: Task::Snapshot { name, .. }, .. }
            if name.starts_with(Snapshot::POINT) =>
        {
            return None;
        }
        Command::Rewind { volumes, .. } => {
            let change = |(volume, _, past): &(VolumeId, _, Past)| match past {
                Past::Second(second) => {
                    format!("rewind volume {} to {}", name(volume), utc(*second))
                }
                Past::Snapshot(id) => format!("restore snapshot {}", snapshot(volume, *id)),
            };
            volumes.iter().map(change).collect::<Vec<_>>().join(", ")
        }
        Command::CreateVolume { name, size, .. } | Command::CreateOwnVolume { name, size, .. } => {
            format!("create volume {name} of {}", Size(*size))
        }
        Command::ChangeVolume { volume, settings } => {
            let settings: Vec<_> = settings.iter().map(ToString::to_string).collect();
            format!("set volume {}: {}", name(volume), settings.join(", "))
        }
        Command::Provision(new) => match (new.source, new.as_of) {
            (Some((volume, _)), Some(second)) => {
                format!("create volume {} from {} as of {}", new.name, name(&volume), utc(second))
            }
            (Some((volume, id)), None) => {
                format!("create volume {} from {}", new.name, snapshot(&volume, id))
            }
            (None, _) => format!("create volume {} of {}", new.name, Size(new.size)),
        },
        Command::RecordFindings(all) if user.is_some() => {
            let names: Vec<_> = all.iter().map(|(volume, _)| name(volume)).collect();
            format!("update the lost ranges of volume {}", names.join(", "))
        }
        Command::CutLog(volume) => format!("cut the log of volume {}", name(volume)),
        Command::AcknowledgeLoss(volume) => {
            format!("acknowledge the loss in volume {}", name(volume))
        }
        Command::SetTenancy { volume, tenancy } => {
            format!("give volume {} to {}", name(volume), tenancy.controller)
        }
        Command::EvictWriter { volume, .. } => {
            format!("evict the writer of volume {}", name(volume))
        }
        Command::DeleteVolume { volume, .. }
        | Command::TrashVolume { volume, .. }
        | Command::RetireVolume { volume, .. } => {
            format!("delete volume {}", name(volume))
        }
        Command::UndeleteVolume { volume, name: new } if *new == name(volume) => {
            format!("undelete volume {new}")
        }
        Command::UndeleteVolume { volume, name: new } => {
            format!("undelete volume {} as {new}", name(volume))
        }
        Command::PurgeVolume(volume) => format!("purge volume {}", name(volume)),
        Command::ProtectSnapshot { volume, snapshot: id, is_protected } => {
            let verb = if *is_protected { "protect" } else { "unprotect" };
            format!("{verb} snapshot {}", snapshot(volume, *id))
        }
        Command::ChangeVolumeKey { volume, .. } => {
            format!("change the key of volume {}", name(volume))
        }
        Command::RenameVolume { name, to } => format!("rename volume {name} to {to}"),
        Command::CloneVolume { volume, snapshot: from, name } => {
            format!("create volume {name} from {}", snapshot(volume, *from))
        }
        Command::ResizeVolume { volume, size, request: None, .. } => {
            format!("resize volume {} to {}", name(volume), Size(*size))
        }
        Command::CommitSnapshot { volume, name: new, request: None, .. }
        | Command::SnapshotClosed { volume, name: new, .. } => {
            format!("create snapshot {}@{new}", name(volume))
        }
        Command::CommitFlattened { volume, request: None, .. } => {
            format!("flatten volume {}", name(volume))
        }
        Command::DeleteSnapshot { volume, snapshot: id, .. }
        | Command::RetireSnapshot { volume, snapshot: id } => {
            format!("delete snapshot {}", snapshot(volume, *id))
        }
        Command::RestoreSnapshot { volume, snapshot: id, .. } => {
            format!("restore snapshot {}", snapshot(volume, *id))
        }
        Command::AskWriters { volumes, task } | Command::AskSeveralWriters { volumes, task } => {
            let volumes = volumes.iter().map(name).collect::<Vec<_>>().join(", ");
            match task {
                Task::Snapshot { name, .. } => format!("create snapshot {name} of {volumes}"),
                Task::Resize { size, .. } => format!("resize volume {volumes} to {}", Size(*size)),
                Task::Flatten => format!("flatten volume {volumes}"),
            }
        }
        Command::RemovePeer(peer) => match state.peers.get(peer) {
            Some(known) => format!("remove peer {peer} at {}", known.address),
            None => format!("remove peer {peer}"),
        },
        Command::GiveUpPeer(peer) => match state.peers.get(peer) {
            Some(known) => format!("give up peer {peer} at {}", known.address),
            None => format!("give up peer {peer}"),
        },
        Command::SetRing(ring) => ring_changes(state, ring)
            .unwrap_or_else(|| format!("change the ring to version {}", ring.version.0)),
        Command::SetVotersMax(count) => format!("set the number of voters to {count}"),
        Command::SetHealing(new) => {
            setting_changes(&state.healing, &state.healing.changed_to(*new))?
        }
        Command::SetClusterName(Some(name)) => format!("name the cluster {name}"),
        Command::SetClusterName(None) => "remove the name of the cluster".to_owned(),
        Command::SetMaintenance { host, until_ms } => {
            format!("maintenance {} for host {host}", if until_ms.is_some() { "on" } else { "off" })
        }
        Command::SetVolumeDefaults(new) => {
            let changed =
                new.settings().into_iter().filter(|it| !state.defaults.settings().contains(it));
            let changed =
                changed.map(|it| it.to_string()).reduce(|all, next| format!("{all}, {next}"))?;
            format!("set the default of new volumes to {changed}")
        }
        Command::Transact(transaction) => {
            let edit = transaction.of_receiver()?;
            let verb = match (edit.former, &edit.value) {
                (_, None) => "remove",
                (None, _) => "add",
                _ => "test",
            };
            format!("{verb} receiver {} of notifications", edit.key)
        }
        Command::ForgetLostVolumes => "forget lost volumes".to_owned(),
        Command::CreateToken(token) => format!("create token {}", token.id.0),
        Command::RevokeToken(token) => format!("revoke token {}", token.0),
        Command::AddCredentials(new) => format!("create credentials {} of {}", new.id, new.user),
        Command::RevokeCredentials(id) => match state.find_credentials(*id) {
            Some(known) => format!("revoke credentials {id} of {}", known.user),
            None => format!("revoke credentials {id}"),
        },
        // For the commands that answer a request, `AskWriters` is in the trail.
        Command::Init { .. }
        | Command::AllocateNode { .. }
        | Command::RegisterPeer(_)
        | Command::PinSnapshot { .. }
        | Command::WithdrawRequest { .. }
        | Command::OpenSession { .. }
        | Command::CloseSession(_)
        | Command::ExpireSessions(_)
        | Command::LockVolume { .. }
        | Command::RelockVolume { .. }
        | Command::UnlockVolume { .. }
        | Command::ReserveINodes { .. }
        | Command::CommitWindow { .. }
        | Command::CommitHead { .. }
        | Command::CommitSnapshot { request: Some(_), .. }
        | Command::CommitFlattened { request: Some(_), .. }
        | Command::ResizeVolume { request: Some(_), .. }
        | Command::RejectRequest { .. }
        | Command::DescribePeer { .. }
        | Command::OpenPeerSession { .. }
        | Command::RecordStamp(..)
        | Command::MarkUnswept(_)
        | Command::CountAbsence { .. }
        | Command::AgeTrash { .. }
        | Command::ExpireMaintenance { .. }
        | Command::Cool { .. }
        | Command::AgeHistory { .. }
        | Command::ShortenHistory(..)
        | Command::EndReplay { .. }
        | Command::CoolNow(_)
        | Command::LockPlacedVolume { .. }
        | Command::ReportSite(..)
        | Command::MoveHomes(..)
        | Command::UseToken { .. }
        | Command::RenewCredentials { .. }
        | Command::RecordIncident(_)
        | Command::WantPage { .. }
        | Command::WantLock(_)
        | Command::ShareVolume { .. }
        | Command::MarkComplete(_)
        | Command::TakeStep { .. }
        | Command::LockFedVolume { .. }
        | Command::LockAnyVolume { .. }
        | Command::PinAnySnapshot { .. }
        | Command::RaiseFormat { .. }
        | Command::BeginCompaction(_)
        | Command::EndCompaction { .. }
        | Command::RecoverForwardings { .. }
        | Command::MarkSwept { .. }
        | Command::RecordFindings(_)
        | Command::ReportStore(..)
        | Command::ReportCutLog(..)
        | Command::ReportStall(..)
        | Command::RecordSpace { .. }
        | Command::RecordChange(_) => return None,
    })
}

fn utc(second: u64) -> impl std::fmt::Display {
    // The end of the year 9999: the formatter fails on later times.
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(second.min(253_402_300_799)))
}

/// How a ring differs from the current one.
fn ring_changes(state: &State, new: &Ring) -> Option<String> {
    let (old, block_size) = (state.rings.get(&state.ring)?, state.global.as_ref()?.block_size);
    let name = |id: PeerId| {
        state.peers.get(&id).map_or_else(|| id.to_string(), |peer| peer.address.clone())
    };
    let mut changes = Vec::new();
    for member in &new.members {
        let (peer, weight) =
            (name(member.peer), Size(member.size().saturating_mul(block_size.into())));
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
