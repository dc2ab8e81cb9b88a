//! The reasons for the states of volumes, in words.

use torus_blockstore::{DiskClass, Spread};
use torus_health::{Cause, Shortage, VolumeHealth};
use torus_metadata::{Disconnect, FeatureLevel, Gap, Loss, LostLog, Volume};

use crate::size::Bytes;
use crate::text::count;

/// `None` if there is nothing to say about a healthy volume.
pub fn reason(volume: &Volume, verdict: &VolumeHealth, level: FeatureLevel) -> Option<String> {
    match verdict.causes.first() {
        None => {
            volume.loss().map(|loss| format!("apart from an acknowledged loss: {}", extent(loss)))
        }
        Some(Cause::Loss) => volume.loss().map(extent),
        Some(Cause::Uncounted) if level < FeatureLevel::STATES => {
            Some("blocks are counted once all daemons are upgraded".to_owned())
        }
        Some(cause) => Some(describe(cause)),
    }
}

/// `unavailable (the metadata has no majority)`
pub fn line(volume: &Volume, verdict: &VolumeHealth, level: FeatureLevel) -> String {
    let state = verdict.state();
    reason(volume, verdict, level).map_or(state.to_string(), |reason| format!("{state} ({reason})"))
}

/// For one volume or several.
pub(crate) fn describe(cause: &Cause) -> String {
    let text = match cause {
        Cause::TooFewUp { class, found, needed } => {
            let (needed, found) = demand(class.as_ref(), *found, *needed);
            return format!(
                "writes need {needed}, and {found} {} up",
                if found == 1 { "is" } else { "are" }
            );
        }
        Cause::Shortage(Shortage::Peers { copies, found }) => {
            return format!("{copies} copies need {copies} disks, and the cluster has {found}");
        }
        Cause::Shortage(Shortage::Hosts { copies, found }) => {
            return format!("{copies} copies share {}", count(*found, "host"));
        }
        Cause::Shortage(Shortage::Class(refusal) | Shortage::Code(refusal)) => {
            return refusal.to_string();
        }
        Cause::Loss => "some data is lost",
        Cause::NoMajority => "the metadata has no majority",
        Cause::Gap(Gap::Copies) => "some copies or pieces are missing",
        Cause::Gap(Gap::SecondHost) => "some blocks would not survive the loss of one host",
        Cause::Unsound => {
            "some blocks have only damaged copies, though their data can still be read"
        }
        Cause::EndInDoubt => "the last writes may be missing on the disks that are up",
        Cause::Gap(Gap::LastWrites) => "no disk that is up has the last writes",
        Cause::Gap(Gap::Blocks | Gap::List) => "no disk that is up has a copy of some blocks",
        Cause::Gap(Gap::Pieces) => "the disks that are up have too few pieces of some blocks",
        Cause::Gap(Gap::IntactCopy) => "no disk that is up has an intact copy of some blocks",
        Cause::PastMargin => "the disks that are down may have the last copy of some blocks",
        Cause::Stalled => "a request of the client has waited for 30 s",
        Cause::FillFails => "a restore or an import cannot get the rest of the data",
        Cause::Stale => "no majority has confirmed the metadata",
        Cause::Starting => "some disks are still starting",
        Cause::NoSpace => "the cluster has no room for more writes",
        Cause::Exposed => "the last writes have fewer copies than the disks could store",
        Cause::Preparing => "a restore or an import is still preparing the data",
        Cause::Replaying => "it is still being rebuilt from a history",
        Cause::Uncounted => "its copies have not been counted since the last change",
    };
    text.to_owned()
}

/// What has happened to a lost client.
pub fn disconnect(cause: Disconnect) -> &'static str {
    match cause {
        Disconnect::Expired => "has fallen silent",
        Disconnect::Evicted => "was evicted",
        Disconnect::Revoked => "had its credentials revoked",
        Disconnect::Failed => "has failed to resume",
    }
}

/// What writes need, such as `2 hosts`, and how many of that there are.
pub(crate) fn demand(class: Option<&DiskClass>, found: Spread, needed: Spread) -> (String, usize) {
    let class = class.map(|class| format!(" of the class {class}")).unwrap_or_default();
    match found.hosts < needed.hosts && needed.hosts > 1 {
        true => (count(needed.hosts, "host") + &class, found.hosts),
        false => (count(needed.copies, "disk") + &class, found.copies),
    }
}

/// `it has lost 8.0 KiB and data of 2 snapshots`
pub fn extent(loss: &Loss) -> String {
    let snapshots = loss.parts.iter().filter(|it| it.snapshot.is_some()).count();
    let parts = [
        loss.of_head().map(|it| {
            format!("{}{}", if it.is_map_lost { "up to " } else { "" }, Bytes(it.bytes()))
        }),
        (snapshots > 0).then(|| format!("data of {}", count(snapshots, "snapshot"))),
        loss.log.map(|log| match log {
            LostLog::Unmapped => "some recent writes".to_owned(),
            LostLog::Cut => "the end of its log, which may have had its last writes".to_owned(),
        }),
    ];
    format!("it has lost {}", parts.into_iter().flatten().collect::<Vec<_>>().join(" and "))
}
