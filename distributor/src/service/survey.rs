//! What the counts of copies have found, so that the next count need look only at what has changed.
//!
//! The local blocks are divided into *spans* of adjacent names. A span has the sum of its blocks for which nothing is to be
//! done, and the names of the others. A change of any local block in it removes the span.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockRef, BlockStore, VolumeId};

use crate::Redundancy;

/// The most blocks in a span.
pub(crate) const SPAN: usize = 512;
/// A span with more doubtful blocks is not kept. That limits the memory to a few bytes per block.
const DOUBTFUL_MAX: usize = SPAN / 8;

#[derive(Default)]
pub(crate) struct Survey {
    /// By their last names.
    spans: BTreeMap<BlockRef, Span>,
}

#[derive(Clone, Debug)]
pub(crate) struct Span {
    first: BlockRef,
    pub(crate) last: BlockRef,
    pub(crate) blocks: u64,
    /// The blocks that a pass must look at.
    pub(crate) doubtful: BTreeSet<BlockRef>,
    /// The sum of the others.
    pub(crate) count: Count,
}

/// The sum of what was found about some blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) redundancy: Redundancy,
    pub(crate) on_one_host: u64,
}

impl Count {
    pub(crate) fn add(&mut self, other: &Self) {
        self.redundancy = self.redundancy.plus(&other.redundancy);
        self.on_one_host += other.on_one_host;
    }
}

impl Survey {
    /// The span after the one that ends with `after`. If there is none, it makes one in which all blocks are doubtful.
    ///
    /// It lists the store itself: a change that the list misses is [reported](Self::forget) after the span exists.
    pub(crate) fn next(&mut self, store: &dyn BlockStore, after: Option<BlockRef>) -> Option<Span> {
        let (first, _) = store.list(after, 1).pop()?;
        let end = match self.spans.range(first..).next() {
            Some((_, span)) if span.first <= first => return Some(span.clone()),
            later => later.map(|(_, span)| span.first),
        };
        let names = store.list(after, SPAN).into_iter().map(|(name, _)| name);
        let mut doubtful: BTreeSet<_> =
            names.take_while(|name| end.is_none_or(|end| *name < end)).collect();
        // It may have been deleted since.
        doubtful.insert(first);
        let (first, last, blocks) = (*doubtful.first()?, *doubtful.last()?, doubtful.len() as u64);
        let span = Span { first, last, blocks, doubtful, count: Count::default() };
        self.spans.insert(last, span.clone());
        Some(span)
    }

    /// Records that nothing is to be done for a doubtful block.
    pub(crate) fn confirm(&mut self, name: BlockRef, count: &Count) {
        if let Some((_, span)) = self.spans.range_mut(name..).next()
            && span.doubtful.remove(&name)
        {
            span.count.add(count);
        }
    }

    /// Removes the spans with these last names if too many of their blocks are still doubtful.
    pub(crate) fn trim(&mut self, spans: &[BlockRef]) {
        for last in spans {
            if self.spans.get(last).is_some_and(|span| span.doubtful.len() > DOUBTFUL_MAX) {
                self.spans.remove(last);
            }
        }
    }

    /// Must be called after a local block was added, sealed, replaced or deleted.
    pub(crate) fn forget(&mut self, name: BlockRef) {
        if let Some((&last, span)) = self.spans.range(name..).next()
            && span.first <= name
        {
            self.spans.remove(&last);
        }
    }

    /// Forgets the blocks of these volumes, which may have other places now.
    pub(crate) fn forget_volumes(&mut self, volumes: &BTreeSet<VolumeId>) {
        self.spans
            .retain(|_, span| volumes.range(span.first.volume..=span.last.volume).next().is_none());
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{Geometry, Temp};

    use super::*;
    use crate::testing::{block, volume};

    /// Confirms all blocks but `wrong`. Returns how many were doubtful, and the sum of all.
    fn count(survey: &mut Survey, store: &Temp, wrong: impl Fn(u64) -> bool) -> (usize, u64) {
        let (mut after, mut looked_at, mut sum) = (None, 0, 0);
        while let Some(span) = survey.next(store, after) {
            after = Some(span.last);
            looked_at += span.doubtful.len();
            sum += span.count.on_one_host + span.doubtful.len() as u64;
            for name in span.doubtful.into_iter().filter(|it| !wrong(it.index.0)) {
                survey.confirm(name, &Count { on_one_host: 1, ..Count::default() });
            }
            survey.trim(&[span.last]);
        }
        (looked_at, sum)
    }

    #[test]
    fn a_count_looks_at_the_spans_that_have_changed_and_at_what_was_wrong() {
        let store = Temp::new(Geometry { block_size: 512, capacity_blocks: 10_000 });
        (0..5000).for_each(|index| store.put(block(2 * index), &[1]).unwrap());
        let survey = &mut Survey::default();
        assert_eq!(count(survey, &store, |it| it == 8 || it >= 9800), (5000, 5000));
        assert_eq!(count(survey, &store, |_| false), (1 + 5000 % SPAN, 5000));
        assert_eq!(count(survey, &store, |_| false), (0, 5000));

        store.put(block(3), &[1]).unwrap();
        survey.forget(block(3));
        assert_eq!(count(survey, &store, |_| false), (SPAN + 1, 5001));
        store.delete(block(4000)).unwrap();
        survey.forget(block(4000));
        assert_eq!(count(survey, &store, |_| false), (SPAN - 1, 5000));

        survey.forget_volumes(&[volume(2)].into());
        assert_eq!(count(survey, &store, |_| false), (0, 5000));
        survey.forget_volumes(&[volume(1)].into());
        assert_eq!(count(survey, &store, |_| false), (5000, 5000));
    }
}
