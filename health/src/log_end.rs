//! Predicts what a recovery would make of the end of a volume's log. The rules are those of `torus_volume`'s recovery,
//! and the simulation of the states compares the two.

use torus_blockstore::{BlockRef, PeerId, PoolError};
use torus_distributor::Part;
use torus_metadata_core::{FeatureLevel, Gap, Volume};
use torus_volume::{LogNeeds, Services, awaited_for_end};

use crate::count::Count;
use crate::error::Error;
use crate::poll::PeerPoll;

pub(crate) struct LogEnd<'a> {
    pub(crate) poll: &'a PeerPoll,
    pub(crate) volume: &'a Volume,
    pub(crate) needs: &'a LogNeeds,
}

impl LogEnd<'_> {
    /// Whether the log of a dead writer is known to go on in a block whose peers were all given up.
    pub(crate) async fn is_cut(&self) -> Result<bool, Error> {
        Ok(self.poll.is_complete() && self.ends_on_removed_peers(|it| it.seal.is_some()).await?)
    }

    /// Adds what a recovery would wait for, and whether it would lose writes.
    pub(crate) async fn add_to(&self, count: &mut Count) -> Result<(), Error> {
        let Self { poll, volume, needs } = *self;
        needs.peers.iter().for_each(|peers| count.add_log_end(poll, volume, peers));
        // A recovery searches all peers for a block whose own peers were removed, even if it follows an unsealed block.
        if !count.census.silent.is_empty() && self.ends_on_removed_peers(|_| true).await? {
            count.add_gap(Gap::LastWrites, None, Vec::new());
        }
        let has_lost =
            needs.blocks.iter().chain(needs.open.keys()).any(|it| count.lost.contains(*it));
        // For an open block, a recovery waits only for that block's own peers.
        let would_give_up = needs.open.iter().any(|(block, peers)| {
            count.waiting.contains(*block)
                && peers.iter().all(|it| !count.census.silent.contains(it))
        });
        count.is_log_broken = has_lost || (volume.lock.is_none() && would_give_up);
        Ok(())
    }

    /// Adds the peers that a recovery would wait for, because the copies on the others do not prove where the log ends.
    pub(crate) async fn add_doubt(
        &self,
        services: &Services,
        count: &mut Count,
    ) -> Result<(), Error> {
        let Self { poll, volume, needs } = *self;
        let silent = poll.silent();
        let is_silent = |peer: &PeerId| silent.contains(peer);
        let may_fail = |(block, peers): (&BlockRef, &Vec<PeerId>)| {
            peers.iter().any(|peer| is_silent(peer) || poll.may_be_damaged(*peer, *block))
        };
        if !needs.open.iter().any(may_fail) {
            return Ok(());
        }
        let found = poll.ask_all(needs.open.keys().copied().collect()).await?;
        let is_sound = |it: &Part| {
            it.seal.is_some() && poll.counts(it.peer) && !poll.may_be_damaged(it.peer, it.name)
        };
        let mut open = Vec::new();
        for (block, peers) in &needs.open {
            let is_complete = found.get(block).is_some_and(|parts| parts.iter().any(is_sound));
            if !is_complete && !volume.may_cut_log_in(block) {
                open.push((
                    *block,
                    peers.iter().filter_map(|it| poll.situation.peer(*it)).collect(),
                ));
            }
        }
        let awaited = awaited_for_end(&*services.pool, volume, open, |peer| poll.serves_logs(peer));
        let awaited = awaited.await.map_err(|error| match error {
            PoolError::Forbidden { .. } => Error::Pool(error),
            _ => Error::Silence,
        })?;
        if !awaited.is_empty() {
            count.add_gap(Gap::LastWrites, None, awaited);
            // Cutting the log does not help if an open block cannot be fenced, or if a complete block is unavailable.
            let is_out_of_reach = |peers: &Vec<PeerId>| {
                peers.iter().any(is_silent) && !peers.iter().any(|peer| poll.serves_logs(*peer))
            };
            let can_be_cut = services.view.read().level >= Some(FeatureLevel::CUT_LOG)
                && !needs.peers.iter().any(is_out_of_reach)
                && !needs.blocks.iter().any(|block| count.waiting.contains(*block))
                && count.census.gap != Some(Gap::List);
            count.census.end_in_doubt = volume.end_of_windows().filter(|_| can_be_cut);
        }
        Ok(())
    }

    /// Whether the log ends in a block whose peers were all removed. It continues past each block that has a part for
    /// which `leads_on` is true.
    async fn ends_on_removed_peers(&self, leads_on: fn(&Part) -> bool) -> Result<bool, Error> {
        let Self { poll, volume, needs } = *self;
        let are_removed =
            |peers: &Vec<_>| peers.iter().all(|it| poll.situation.peer(*it).is_none());
        if volume.lock.is_some() || !needs.peers.iter().any(are_removed) {
            return Ok(false);
        }
        let found = poll.ask_all(needs.open.keys().copied().collect()).await?;
        let is_last = |block| found.get(block).is_none_or(|parts| !parts.iter().any(leads_on));
        Ok(needs
            .open
            .iter()
            .find(|(block, _)| is_last(*block))
            .is_some_and(|(_, it)| are_removed(it)))
    }
}
