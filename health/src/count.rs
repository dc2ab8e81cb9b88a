//! Sums up what was found about the blocks and the log of a volume. Pure.

use torus_blockstore::PeerId;
use torus_metadata_core::{Candidates, Census, Findings, Gap, Margin, Volume};
use torus_volume::BlockBits;

use crate::poll::PeerPoll;
use crate::tally::Tally;
use crate::verdict::{VolumeHealth, judge};

/// A census, and the sets of blocks that it was derived from.
#[derive(Debug, Default)]
pub struct Count {
    pub census: Census,
    /// The blocks that no peer has intact.
    pub lost: BlockBits,
    /// The blocks that cannot be read without peers that are down or leaving.
    pub waiting: BlockBits,
    /// Whether some writes since the last checkpoint are lost.
    pub(crate) is_log_broken: bool,
    /// Whether some blocks are not where the ring places them, so that the result may change soon.
    pub(crate) is_moving: bool,
    /// How many blocks the volume needs.
    pub(crate) blocks: u64,
}

impl Count {
    /// Builds the census from a tally. Flawed blocks that are no longer `needed` are ignored.
    pub(crate) fn new(poll: &PeerPoll, volume: &Volume, tally: Tally, needed: &BlockBits) -> Self {
        let planned = planned(poll, volume);
        let census = Census {
            revision: poll.revision,
            ring: poll.placer.version(),
            silent: poll.silent(),
            strays: &tally.holders - &poll.situation.members_for(volume),
            margin: planned.weakest(tally.margin.unwrap_or(planned)),
            ..Census::default()
        };
        let mut count =
            Self { census, is_moving: tally.is_moving, blocks: needed.len(), ..Self::default() };
        let mut flawed = tally.flawed;
        for blocks in flawed.values_mut() {
            *blocks = blocks.iter().filter(|block| needed.contains(*block)).collect();
        }
        flawed.retain(|_, blocks| !blocks.is_empty());
        let nowhere = flawed.iter().filter(|(health, _)| health.is_nowhere);
        let nowhere: BlockBits = nowhere.flat_map(|(_, blocks)| blocks.iter()).collect();
        let known = volume.census().cloned().unwrap_or_default();
        // After a restore of the metadata, a forwarding that is not recovered yet may have replaced the missing blocks.
        let is_sure = poll.is_complete() && volume.compaction.lost_after.is_none();
        let (lost, remains) =
            if is_sure { (nowhere.digest(), tally.remains) } else { (known.lost, known.remains) };
        let is_known = nowhere.digest() == lost;
        let has_remains = volume.trashed.is_some() || remains.iter().all(|peer| poll.counts(*peer));
        // Before level 10, no loss is recorded.
        let may_have_loss = volume.findings.as_ref().is_none_or(|it| it.loss.is_some());
        // Most pages of a damaged copy are intact, so a block is not lost while a peer with such a copy is down.
        let is_lost = |gap| is_known && (has_remains || gap == Gap::IntactCopy && may_have_loss);
        if !nowhere.is_empty() {
            count.census.lost = lost;
            count.census.remains = remains;
        }
        for (health, blocks) in flawed {
            if health.is_nowhere && is_lost(health.gap) {
                count.lost.extend(blocks.iter());
                continue;
            }
            count.waiting.extend(blocks.iter().filter(|_| health.margin.is_none()));
            count.add_gap(health.gap, health.margin, health.awaited);
        }
        count
    }

    /// Judges the volume by this census and the cluster state of `poll`.
    pub fn verdict(&self, poll: &PeerPoll, volume: &Volume) -> VolumeHealth {
        let findings = Findings {
            census: self.census.clone(),
            loss: volume.loss().cloned(),
            ..Findings::default()
        };
        judge(&poll.situation, [&Volume { findings: Some(Box::new(findings)), ..volume.clone() }])
            .remove(0)
    }

    /// Adds the peers of a block of the log that may still be written. A recovery needs one of them.
    pub(crate) fn add_log_end(&mut self, poll: &PeerPoll, volume: &Volume, peers: &[PeerId]) {
        // A recovery does not wait for a peer that was given up.
        let registered = peers.iter().filter_map(|peer| poll.situation.peer(*peer));
        let (up, down): (Vec<_>, Vec<_>) = registered.partition(|peer| poll.serves_logs(peer.id));
        let reliable = up.iter().filter(|peer| !peer.is_behind_with(volume)).map(|peer| peer.id);
        let margin = poll.situation.machines.margin_of(reliable.collect(), 1);
        self.census.margin = self.census.margin.weakest(margin.unwrap_or_default());
        self.census.is_log_exposed |= up.len() + down.len() < peers.len();
        // Peers that have gone back in time prove where the log ends only if all peers of the block answer.
        if !down.is_empty() {
            let gap = if margin.is_some() { Gap::Copies } else { Gap::LastWrites };
            self.add_gap(gap, margin, down.iter().map(|peer| peer.id).collect());
        }
    }

    pub(crate) fn add_gap(&mut self, gap: Gap, margin: Option<Margin>, awaited: Vec<PeerId>) {
        let census = &mut self.census;
        census.gap = census.gap.max(Some(gap));
        census.margin = census.margin.weakest(margin.unwrap_or_default());
        // The ring places no blocks on a peer that is marked as away, but that peer still stores its copies.
        if awaited.is_empty() && gap.is_outage() {
            census.awaited.extend(&census.silent);
        }
        census.awaited.extend(awaited);
    }
}

/// The margin of the blocks that will be written or coded before the next census.
fn planned(poll: &PeerPoll, volume: &Volume) -> Margin {
    let ring = poll.placer.ring();
    let machines = &poll.situation.machines;
    let layout = volume.layout(ring);
    let mut members = ring.present_in(&layout);
    members.retain(|peer| poll.counts(*peer));
    let spare = (layout.copies as usize).saturating_sub(1);
    let of_copies = machines
        .margin_of(members, 1)
        .unwrap_or_default()
        .weakest(Margin { hosts: spare, disks: spare });
    let Some(coding) = volume.classes.coding() else { return of_copies };
    let disks = coding.code.parity();
    let (_, per_host) = Candidates::new(ring, &coding).load();
    of_copies.weakest(Margin { hosts: disks / per_host, disks })
}
