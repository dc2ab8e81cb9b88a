//! Follows lost pages through the log: a second needs one from its write until it is overwritten.

use std::ops::RangeInclusive;

use rangemap::{RangeInclusiveSet, RangeSet};
use torus_metadata_core::Head;

use super::segment::Segment;
use crate::Error;
use crate::block_bits::BlockBits;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::read::Remains;

/// What some seconds of a history lack.
pub(crate) struct Damage {
    /// The lost pages: first those of the point before the seconds, and then those of the last second.
    pub(crate) pages: RangeSet<u64>,
    pub(crate) seconds: RangeInclusiveSet<u64>,
}

impl Damage {
    /// Reads the log from one head to another. `lost` are the blocks without an intact copy.
    pub(crate) async fn follow(
        cluster: &Cluster,
        ([base, end], seconds): ([&Head; 2], RangeInclusive<u64>),
        [at_base, at_end]: [&RangeSet<u64>; 2],
        (lost, is_encrypted): (&BlockBits, bool),
    ) -> Result<Self, Error> {
        let mut damage = Self { pages: at_base.clone(), seconds: RangeInclusiveSet::new() };
        let (mut first, last) = seconds.into_inner();
        let segment = match Segment::open(cluster, base, end).await {
            Err(Error::Map(error)) if error.is_loss() => return Ok(damage.lose_all(first..=last)),
            Ok(segment) if !segment.is_whole => return Ok(damage.lose_all(first..=last)),
            opened => opened?,
        };
        // Most spans neither begin nor end a loss.
        let is_unchanged =
            at_base == at_end && segment.blocks.iter().all(|(it, _)| !lost.contains(*it));
        let mut remains = Remains::default();
        for at in (0..segment.blocks.len()).filter(|_| !is_unchanged) {
            let records = segment.records(at).await?;
            for header in &records.headers {
                if let Some(second) =
                    header.clock.as_ref().map(|it| it.stamp.second).filter(|it| *it >= first)
                {
                    damage.pass(first..=second.min(last));
                    if second >= last {
                        return Ok(damage);
                    }
                    first = second + 1;
                }
                for (pages, run) in
                    Vec::from_iter(header.runs().filter(|(pages, _)| !pages.is_empty()))
                {
                    damage.pages.remove(pages);
                    if let Some(run) = run.filter(|it| lost.contains(it.block)) {
                        let sound = remains.read(cluster, run, is_encrypted).await?;
                        let is_lost =
                            |it: &StoredRun| sound.iter().all(|page| page.number != it.page);
                        damage
                            .pages
                            .extend(run.pages().filter(is_lost).map(|it| it.page..it.page + 1));
                    }
                }
            }
            if !records.is_whole {
                return Ok(damage.lose_all(first..=last));
            }
        }
        damage.pass(first..=last);
        Ok(damage)
    }

    fn pass(&mut self, seconds: RangeInclusive<u64>) {
        if !self.pages.is_empty() && !seconds.is_empty() {
            self.seconds.insert(seconds);
        }
    }

    /// Without its header, it is not known which pages a record had.
    fn lose_all(mut self, seconds: RangeInclusive<u64>) -> Self {
        self.pages.insert(0..u64::MAX);
        self.pass(seconds);
        self
    }
}
