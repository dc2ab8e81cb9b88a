//! The description of each command: its feature level, who may send it, the volumes that it names, the kind of access,
//! whether it is risky enough for the admission check, and its text in the audit trail.
//!
//! Members repeat their logs after a start, so the level, the action and `releases` of a released command never change.

use torus_blockstore::{Size, VolumeId};

use super::Action::{
    Annotate, CloneSnapshot, Commit, Delete, DeleteSnapshot, Lock, Maintain, ProtectSnapshot,
    ReadSnapshot, Relock, RestoreSnapshot, Trash, UnprotectSnapshot, UseContent,
};
use super::Sender::{
    BackupJob, Controller, Creator, Everybody, Holder, LoginOwner, PointTaker, QuotaHolder, Reader,
    Requester, SessionOwner, SnapshotTaker, Writer,
};
use super::audit::{effective, receiver_change};
use super::{Description, Sender, bootstrap, cluster, volume, volumes};
use crate::model::{
    Command, Privilege, Snapshot, SnapshotId, Task, Volume, VolumeSetting, level_of_credentials,
    level_with_settings,
};

const DAEMON: Sender = Sender::With(Privilege::Peer);
const ADMIN: Sender = Sender::With(Privilege::Admin);
const OPERATOR: Sender = Sender::With(Privilege::Operator);
const VOLUME_ADMIN: Sender = Sender::With(Privilege::VolumeAdmin);
const VOLUME_OPERATOR: Sender = Sender::With(Privilege::VolumeOperator);

impl Command {
    #[expect(clippy::too_many_lines, reason = "one row for each command")]
    #[rustfmt::skip]
    pub(crate) fn description(&self) -> Description<'_> {
        match self {
            // The cluster and its peers.
            Self::Init { .. } | Self::AllocateNode { .. } | Self::RegisterPeer(_) => bootstrap(1, DAEMON).unaudited(),
            Self::SetVotersMax(count) => bootstrap(1, OPERATOR)
                .audit(move |_| format!("set the number of voters to {count}")),
            Self::RemovePeer(peer) => cluster(1, OPERATOR).risky().audit(|c| format!("remove peer {}", c.peer(*peer))),
            Self::GiveUpPeer(peer) => cluster(5, ADMIN).risky().audit(|c| format!("give up peer {}", c.peer(*peer))),
            Self::DescribePeer { site, .. } => cluster(site.level().0, DAEMON).unaudited(),
            Self::RecordStamp(..) | Self::ReportStore(..) => cluster(10, DAEMON).unaudited(),
            Self::RecordFaults(..) => cluster(11, DAEMON).unaudited(),
            Self::ClearFaults(peer) => cluster(11, OPERATOR)
                .audit(|c| format!("clear the faults of peer {}", c.peer(*peer))),
            Self::SetRing(ring) => cluster(ring.level().0, OPERATOR).risky().audit(|c| c.ring_changes(ring)),
            Self::SetHealing(healing) => cluster(healing.level().0, OPERATOR).audit(|c| c.healing_changes(*healing)),
            Self::SetVolumeDefaults(new) => cluster(new.level().0, OPERATOR).audit(|c| c.default_changes(new)),
            Self::SetClusterName(name) => cluster(10, OPERATOR).audit(move |_| match name {
                Some(name) => format!("name the cluster {name}"),
                None => "remove the name of the cluster".to_owned(),
            }),
            Self::SetMaintenance { host, until_ms } => cluster(10, OPERATOR).risky_if(until_ms.is_some())
                .audit(move |_| format!("maintenance {} for host {host}", until_ms.map_or("off", |_| "on"))),
            Self::ChangeCluster(settings) => cluster(11, OPERATOR).audit(|c| c.cluster_changes(settings)),
            Self::LendReserve(until_ms) => cluster(11, OPERATOR)
                .audit(move |_| until_ms.map_or("take back the reserve", |_| "lend the reserve").to_owned()),
            Self::KeepCopies => cluster(11, OPERATOR).audit(|_| "keep the lower replication".to_owned()),
            Self::ReportFormerState(_) => cluster(11, DAEMON).unaudited(),
            Self::ForgetLostVolumes => cluster(2, ADMIN).audit(|_| "forget lost volumes".to_owned()),
            Self::RecordChange(_) => cluster(5, DAEMON).unaudited(),
            Self::RecordExport(id, snapshot) => volume(11, Reader, id, Annotate).audit(move |c| match snapshot {
                Some(snapshot) => format!("export snapshot {}", c.snapshot(id, *snapshot)),
                None => format!("export volume {}", c.volume(id)),
            }),
            Self::RecordIncident(_) => cluster(6, DAEMON).unaudited(),

            // The timers of the leader.
            Self::CountAbsence { unknown_too, .. } => cluster(if *unknown_too { 3 } else { 2 }, DAEMON).unaudited(),
            Self::AgeLedger { .. } => cluster(11, DAEMON).unaudited(),
            Self::AgeTrash { .. } => cluster(5, DAEMON).releases().unaudited(),
            Self::Cool { .. } => cluster(9, DAEMON).unaudited(),
            Self::AgeHistory { .. } => cluster(10, DAEMON).releases().unaudited(),
            Self::ExpireMaintenance { .. } => cluster(10, DAEMON).unaudited(),

            // Sessions, tokens and credentials.
            Self::OpenSession { .. } => cluster(1, Everybody).unaudited(),
            Self::OpenPeerSession { .. } => cluster(2, DAEMON).unaudited(),
            Self::CloseSession(session) => cluster(1, SessionOwner(*session)).releases().unaudited(),
            Self::ExpireSessions(_) => cluster(1, DAEMON).releases().unaudited(),
            Self::CreateToken(token) => cluster(1, ADMIN).audit(|_| format!("create token {}", token.id.0)),
            Self::UseToken { .. } => cluster(1, DAEMON).unaudited(),
            Self::RevokeToken(token) => cluster(1, ADMIN).audit(|_| format!("revoke token {}", token.0)),
            Self::AddCredentials(new) => cluster(level_of_credentials(&new.user).0, ADMIN)
                .audit(|_| format!("create credentials {} of {}", new.id, new.user)),
            Self::RenewCredentials { .. } => cluster(4, DAEMON).unaudited(),
            Self::RevokeCredentials(id) => cluster(3, Holder(*id))
                .audit(|c| format!("revoke credentials {}", c.credentials(*id))),
            Self::FixEnd(id) => cluster(11, ADMIN)
                .audit(|c| format!("fix the end of credentials {}", c.credentials(id.0))),
            Self::ReviewAccess { revoke, .. } => cluster(11, ADMIN)
                .audit(move |_| format!("{} all unconfirmed access", if *revoke { "revoke" } else { "confirm" })),
            Self::SetPassword(id, password) => cluster(11, ADMIN).audit(|c| {
                let verb = if password.is_some() { "set" } else { "remove" };
                format!("{verb} the password of credentials {}", c.credentials(id.0))
            }),
            Self::RevokeLogin(id) => cluster(11, LoginOwner(*id)).audit(|c| format!("revoke {}", c.login(*id))),
            // The daemon names the user in the audit trail.
            Self::AdoptCredentials(_) | Self::SetAuthorities { .. } | Self::AddLogin(..) | Self::RecordUse(..) => {
                cluster(11, DAEMON).unaudited()
            }

            // The creation and deletion of volumes.
            Self::CreateVolume { name, size, spec, key } => {
                let sender = if spec.is_some() { VOLUME_OPERATOR } else { QuotaHolder };
                cluster(if key.is_some() { 4 } else { 1 }, sender)
                    .audit(move |_| format!("create volume {name} of {}", Size(*size)))
            }
            Self::CreateOwnVolume { name, size, .. } => cluster(6, DAEMON)
                .audit(move |_| format!("create volume {name} of {}", Size(*size))),
            Self::Provision(new) => match &new.source {
                Some((id, snapshot)) => volume(new.level().0, Controller, id, CloneSnapshot(*snapshot)),
                None => cluster(new.level().0, Controller),
            }
            .audit(|c| c.provision(new)),
            Self::CloneVolume { volume: id, snapshot, name } => volume(1, VOLUME_OPERATOR, id, CloneSnapshot(*snapshot))
                .audit(move |c| format!("create volume {name} from {}", c.snapshot(id, *snapshot))),
            Self::DeleteVolume { volume: id, .. } => delete_volume(1, id),
            Self::TrashVolume { volume: id, .. } => delete_volume(5, id),
            Self::RetireVolume { volume: id, .. } => delete_volume(8, id),
            Self::UndeleteVolume { volume: id, name } => volume(5, VOLUME_OPERATOR, id, Trash)
                .audit(move |c| match c.volume(id) {
                    former if former == *name => format!("undelete volume {name}"),
                    former => format!("undelete volume {former} as {name}"),
                }),
            Self::PurgeVolume(id) => volume(5, VOLUME_ADMIN, id, Trash).releases()
                .audit(|c| format!("purge volume {}", c.volume(id))),

            // The settings of volumes.
            Self::RenameVolume { name, to } => cluster(1, VOLUME_OPERATOR)
                .audit(move |_| format!("rename volume {name} to {to}")),
            Self::ChangeVolume { volume: id, settings } => {
                volume(level_with_settings(6, settings).0, sender_of_settings(settings), id, Annotate)
                    .releases_if(settings.contains(&VolumeSetting::HistoryMs(0)))
                    .risky_if(settings.iter().any(moves_blocks))
                    .audit(|c| format!("set volume {}: {}", c.volume(id), effective(settings)))
            }
            // It completes a request, which is in the audit trail.
            Self::ResizeVolume { volume: id, request: Some(_), .. } => volume(1, Writer, id, UseContent).unaudited(),
            Self::ResizeVolume { volume: id, epoch, size, request: None } => {
                volume(1, if epoch.is_some() { VOLUME_OPERATOR } else { Controller }, id, UseContent)
                    .audit(|c| format!("resize volume {} to {}", c.volume(id), Size(*size)))
            }
            Self::ChangeVolumeKey { volume: id, .. } => volume(4, VOLUME_ADMIN, id, Annotate)
                .audit(|c| format!("change the key of volume {}", c.volume(id))),
            Self::SetTenancy { volume: id, tenancy } => volume(9, ADMIN, id, Annotate)
                .audit(|c| format!("give volume {} to {}", c.volume(id), tenancy.controller)),
            Self::CoolNow(id) => volume(10, VOLUME_OPERATOR, id, Annotate).unaudited(),

            // Locks.
            Self::LockVolume { volume: id, .. } => volume(1, Writer, id, Lock).unaudited(),
            Self::LockFedVolume { volume: id, .. } => volume(7, Writer, id, Lock).unaudited(),
            Self::LockAnyVolume { volume: id, .. } => volume(9, Writer, id, Lock).unaudited(),
            Self::LockPlacedVolume { volume: id, .. } => volume(10, Writer, id, Lock).unaudited(),
            Self::RelockVolume { volume: id, epoch, .. } => volume(1, Writer, id, Relock(*epoch)).unaudited(),
            Self::UnlockVolume { volume: id, .. } => volume(1, Writer, id, Commit).releases().unaudited(),
            Self::WantLock(id) => volume(8, Writer, id, Annotate).unaudited(),
            Self::ShareVolume { volume: id, .. } => volume(9, Writer, id, Annotate).unaudited(),
            Self::EvictWriter { volume: id, .. } => volume(8, Controller, id, Annotate).releases()
                .audit(|c| format!("evict the writer of volume {}", c.volume(id))),

            // The steps of a writer.
            Self::ReserveINodes { volume: id, .. } | Self::RejectRequest { volume: id, .. } => {
                volume(1, Writer, id, Commit).unaudited()
            }
            Self::CommitWindow { volume: id, window } => volume(window.level().0, Writer, id, Commit).unaudited(),
            Self::CommitHead { volume: id, head } => {
                volume(if head.clock.is_some() { 10 } else { 1 }, Writer, id, Commit).unaudited()
            }
            Self::CommitFlattened { volume: id, request: Some(_), .. } => {
                volume(1, Writer, id, Commit).releases().unaudited()
            }
            Self::CommitFlattened { volume: id, request: None, .. } => volume(1, VOLUME_OPERATOR, id, Commit).releases()
                .audit(|c| format!("flatten volume {}", c.volume(id))),
            Self::TakeStep { volume: id, .. } => volume(8, Writer, id, Commit).unaudited(),
            Self::RaiseFormat { volume: id, .. } => volume(9, Writer, id, Commit).unaudited(),
            Self::ReportSite(id, ..) | Self::ReportStall(id, ..) | Self::ReportCutLog(id, _) => {
                volume(10, Writer, id, Commit).unaudited()
            }

            // Requests to writers.
            Self::AskWriters { volumes: ids, task } => {
                let sender = match task {
                    Task::Snapshot { name, .. } => taker_of(name),
                    Task::Flatten | Task::Resize { discard: false, .. } => VOLUME_OPERATOR,
                    Task::Resize { discard: true, .. } => VOLUME_ADMIN,
                };
                let is_point = matches!(task, Task::Snapshot { name, .. } if name.starts_with(Snapshot::POINT));
                volumes(1, sender, ids, Annotate).audit(move |c| (!is_point).then(|| c.task(ids, task)))
            }
            Self::AskSeveralWriters { volumes: ids, task } => {
                let sender = if matches!(task, Task::Snapshot { .. }) { SnapshotTaker } else { VOLUME_ADMIN };
                volumes(8, sender, ids, Annotate).audit(|c| c.task(ids, task))
            }
            Self::WithdrawRequest { request } => cluster(1, Requester(*request)).unaudited(),

            // Snapshots. A new point of a history can replace an old one.
            Self::CommitSnapshot { volume: id, name, request, .. } => volume(1, Writer, id, Commit)
                .releases_if(name.starts_with(Snapshot::POINT))
                .audit(|c| c.new_snapshot(id, name).filter(|_| request.is_none())),
            Self::SnapshotClosed { volume: id, name, .. } => volume(5, taker_of(name), id, UseContent)
                .releases_if(name.starts_with(Snapshot::POINT))
                .audit(|c| c.new_snapshot(id, name)),
            Self::PinSnapshot { volume: id, snapshot, .. } => {
                volume(1, Reader, id, ReadSnapshot(*snapshot)).unaudited()
            }
            Self::PinAnySnapshot { volume: id, snapshot, .. } => {
                volume(9, Reader, id, ReadSnapshot(*snapshot)).unaudited()
            }
            Self::ProtectSnapshot { volume: id, snapshot, is_protected: true } => {
                volume(5, VOLUME_OPERATOR, id, ProtectSnapshot(*snapshot)).releases()
                    .audit(|c| format!("protect snapshot {}", c.snapshot(id, *snapshot)))
            }
            Self::ProtectSnapshot { volume: id, snapshot, is_protected: false } => {
                volume(5, ADMIN, id, UnprotectSnapshot(*snapshot)).releases()
                    .audit(|c| format!("unprotect snapshot {}", c.snapshot(id, *snapshot)))
            }
            Self::RestoreSnapshot { volume: id, snapshot, .. } => {
                volume(1, VOLUME_ADMIN, id, RestoreSnapshot(*snapshot)).releases()
                    .audit(|c| format!("restore snapshot {}", c.snapshot(id, *snapshot)))
            }
            Self::DeleteSnapshot { volume: id, snapshot, .. } => delete_snapshot(1, id, *snapshot),
            Self::RetireSnapshot { volume: id, snapshot } => delete_snapshot(8, id, *snapshot),

            // Backups, mirrors and notifications.
            Self::Transact(transaction) => {
                let sender = if transaction.of_receiver().is_some() { ADMIN } else { DAEMON };
                volumes(transaction.level().0, sender, transaction.volumes.iter().map(|(id, _)| id), Maintain)
                    .audit(|_| transaction.of_receiver().map(receiver_change))
            }
            Self::WantPage { volume: id, .. } => volume(7, Reader, id, Annotate).unaudited(),
            Self::MarkComplete(id) => volume(9, VOLUME_OPERATOR, id, Annotate).unaudited(),

            // Compaction, sweeps and homes.
            Self::BeginCompaction(id)
            | Self::EndCompaction { volume: id, .. }
            | Self::RecoverForwardings { volume: id, .. } => volume(9, DAEMON, id, Maintain).unaudited(),
            Self::MarkSwept { volume: id, .. } | Self::RecordSpace { volume: id, .. } => {
                volume(9, DAEMON, id, Annotate).unaudited()
            }
            Self::MarkUnswept(id) => volume(10, DAEMON, id, Annotate).unaudited(),
            Self::MoveHomes(_, moves) => volumes(10, DAEMON, moves.keys(), Annotate).unaudited(),

            // The states of volumes.
            Self::RecordFindings(all) => {
                let has_doubt = all.iter().any(|(_, findings)| findings.census.end_in_doubt.is_some());
                let ids = || all.iter().map(|(id, _)| id);
                volumes(if has_doubt { 11 } else { 10 }, VOLUME_OPERATOR, ids(), Annotate).audit(move |c| {
                    c.is_by_user.then(|| format!("update the lost ranges of volume {}", c.volumes(ids())))
                })
            }
            Self::AcknowledgeLoss(id) => volume(10, VOLUME_OPERATOR, id, Annotate)
                .audit(|c| format!("acknowledge the loss in volume {}", c.volume(id))),
            Self::ForgetClient(id) => volume(11, VOLUME_OPERATOR, id, Annotate)
                .audit(|c| format!("forget the lost client of volume {}", c.volume(id))),
            Self::CutLog(id) => volume(11, VOLUME_ADMIN, id, Annotate)
                .audit(|c| format!("cut the log of volume {}", c.volume(id))),

            // Histories.
            Self::ShortenHistory(id, _) | Self::EndReplay { volume: id, .. } => {
                volume(10, DAEMON, id, Maintain).releases().unaudited()
            }
            Self::Rewind { volumes: targets, keeps_size, .. } => {
                volumes(keeps_size.map_or(10, |_| 11), VOLUME_ADMIN, targets.iter().map(|(id, ..)| id), Maintain)
                    .releases().audit(|c| c.rewind(targets))
            }
            Self::HoldMoment(id, ..) => volume(11, Reader, id, Annotate).unaudited(),
            Self::KeepMoments(name, all) => volumes(11, SnapshotTaker, all.iter().map(|(id, ..)| id), Annotate)
                .audit(|c| c.kept_moments(name, all)),
        }
    }
}

/// Only a point shows the newest seconds of a history.
fn taker_of(snapshot: &str) -> Sender {
    if snapshot.starts_with(Snapshot::POINT) { PointTaker } else { SnapshotTaker }
}

fn delete_volume(level: u32, id: &VolumeId) -> Description<'_> {
    volume(level, Creator, id, Delete)
        .releases()
        .audit(|c| format!("delete volume {}", c.volume(id)))
}

fn delete_snapshot(level: u32, id: &VolumeId, snapshot: SnapshotId) -> Description<'_> {
    volume(level, BackupJob, id, DeleteSnapshot(snapshot))
        .releases()
        .audit(move |c| format!("delete snapshot {}", c.snapshot(id, snapshot)))
}

fn moves_blocks(setting: &VolumeSetting) -> bool {
    use VolumeSetting::*;

    match setting {
        Class(_) | ColdClass(_) | Copies(_) | ColdCode(_) | Home(_) => true,
        Iops(_) | BytesPerSecond(_) | BurstMs(_) | Label(..) | Compress(_) | ColdAfterMs(_)
        | HistoryMs(_) | HistoryMinMs(_) | HistoryBudget(_) => false,
    }
}

fn sender_of_settings(settings: &[VolumeSetting]) -> Sender {
    let node_labels = [Volume::FORMATTED, Volume::FORMATTING, Volume::KEPT_FOR, Volume::LOST_ON];
    let is_node_label = |setting: &VolumeSetting| match setting {
        VolumeSetting::Label(key, _) => node_labels.contains(&key.as_str()),
        _ => false,
    };
    // A claim's VolumeAttributesClass can change these. Labels choose backup schedules, which only operators may change.
    let is_attribute =
        |it: &VolumeSetting| !matches!(it, VolumeSetting::Label(..) | VolumeSetting::Copies(_));
    if settings.iter().all(is_attribute) {
        Controller
    } else if settings.iter().all(is_node_label) {
        Writer
    } else {
        VOLUME_OPERATOR
    }
}
