//! The faults that daemons find on the paths to other hosts, and the complaints of clients about peers. Pure.

use minicbor::{Decode, Encode};
use torus_blockstore::{Complaint, PeerId, VolumeId};

use super::{Activity, SILENT_MS};

/// How long a report of paths is valid. This exceeds the interval between the probes of a large cluster.
pub(super) const PATHS_VALID_MS: u64 = 20_000;

/// The reports that are current.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct HealthReports {
    /// The paths, each with the peer that has probed it.
    #[n(0)]
    pub paths: Vec<(PeerId, Path)>,
    #[n(1)]
    pub complaints: Vec<LastingComplaint>,
    /// The volumes whose clients have a wrong date, with the seconds by which that is ahead.
    #[n(2)]
    #[cbor(default)]
    pub wrong_clocks: Vec<(VolumeId, i64)>,
}

/// The path to the host of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Path {
    #[n(0)]
    pub to: PeerId,
    #[n(1)]
    pub passage: LinkState,
    /// How long the path has been in this state.
    #[n(2)]
    pub lasting_ms: u64,
    #[n(3)]
    pub round_trip_micros: u32,
    /// The share of the packets that were sent again, in thousandths.
    #[n(4)]
    pub loss_permille: u32,
    /// The largest packet that is known to pass.
    #[n(5)]
    pub packet_bytes: u32,
}

/// The state of a network path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum LinkState {
    #[n(0)]
    Clear,
    /// The path keeps losing packets, although it is not saturated.
    #[n(1)]
    Lossy,
    /// The path drops full-size packets.
    #[n(2)]
    Narrow,
    /// The path has failed several times recently.
    #[n(3)]
    Flapping,
    #[n(4)]
    Down,
}

/// A complaint of a volume's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LastingComplaint {
    #[n(0)]
    pub volume: VolumeId,
    #[n(1)]
    pub peer: PeerId,
    #[n(2)]
    pub complaint: Complaint,
    /// For how long the client has had any complaint about the peer.
    #[n(3)]
    pub lasting_ms: u64,
}

impl Activity {
    /// The current symptoms. A peer that was down could not answer, so durations count only from its return.
    pub fn symptoms(&self) -> HealthReports {
        let age = |then_ms: u64| self.clock_ms.saturating_sub(then_ms);
        let present_ms = |peer| {
            let heard = self.attendance.get(&peer).filter(|(_, last)| age(*last) < SILENT_MS);
            heard.map_or(0, |(first, _)| age(*first))
        };
        let mut symptoms = HealthReports::default();
        for (from, (_, paths)) in self.paths.iter().filter(|(_, it)| age(it.0) < PATHS_VALID_MS) {
            symptoms.paths.extend(paths.iter().map(|path| {
                let most =
                    if path.passage == LinkState::Down { present_ms(path.to) } else { u64::MAX };
                (*from, Path { lasting_ms: path.lasting_ms.min(most), ..*path })
            }));
        }
        for &volume in self.volumes.keys() {
            for opening in self.openings(volume).filter(|it| self.is_open(it)) {
                let lasting = |&(peer, complaint)| {
                    let lasting_ms = age(*opening.complained_ms.get(&peer)?).min(present_ms(peer));
                    Some(LastingComplaint { volume, peer, complaint, lasting_ms })
                };
                symptoms.complaints.extend(opening.last.complaints.iter().filter_map(lasting));
                let ahead = opening.last.clock_ahead_seconds;
                symptoms
                    .wrong_clocks
                    .extend((ahead.unsigned_abs() > 60).then_some((volume, ahead)));
            }
        }
        symptoms
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Reading, Report, Scrub};
    use super::*;

    #[test]
    fn a_complaint_lasts_only_while_its_peer_is_present() {
        let (mut activity, peer) = (Activity::default(), PeerId::decode([1; 16]));
        let mut after = |seconds, is_present, complains: bool| {
            for _ in 0..seconds {
                activity.clock_ms += 1000;
                if is_present {
                    activity.add(Report::Scrub(peer, Scrub::default()));
                }
                let complaints =
                    Vec::from_iter(complains.then_some((peer, Complaint::Unreachable)));
                let reading = Box::new(Reading { complaints, ..Reading::default() });
                activity.add(Report::Volume(VolumeId::new(1).unwrap(), reading));
            }
            activity.symptoms().complaints.first().map(|it| it.lasting_ms / 1000)
        };
        assert_eq!(after(20, true, true), Some(19));
        assert_eq!(after(20, false, true), Some(0));
        assert_eq!(after(3, true, true), Some(2));
        assert_eq!(after(20, true, false), None);
        assert_eq!(after(2, true, true), Some(1));
    }
}
