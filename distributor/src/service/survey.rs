//! What the counts of copies have found, so that the next count need look only at what has changed.
//!
//! Each [span](super::spans) has the sum of its blocks for which nothing is to be done, and the names of the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use torus_blockstore::{BlockRef, BlockStore, PeerId};

use super::forecast::{Count, Forecast, Prospect};
use super::spans::{SPAN, Span, Spans};

/// A span with more doubtful blocks is not kept. That limits the memory to a few bytes per block.
const DOUBTFUL_MAX: usize = SPAN / 8;

pub(crate) type Survey = Spans<Counted>;

#[derive(Clone, Debug)]
pub(crate) struct Counted {
    pub(crate) blocks: u64,
    /// The blocks that a pass must look at.
    pub(crate) doubtful: BTreeSet<BlockRef>,
    /// The sum of the others.
    pub(crate) count: Count,
    /// For the same blocks. `None` if one of them needs another look when the peers change.
    forecast: Option<Arc<Forecast>>,
}

impl Counted {
    pub(crate) fn is_all_doubtful(&self) -> bool {
        self.doubtful.len() as u64 == self.blocks
    }
}

impl Survey {
    /// The span after the one that ends with `after`. If there is none, it makes one in which all blocks are doubtful.
    pub(crate) fn next(
        &mut self,
        store: &dyn BlockStore,
        after: Option<BlockRef>,
    ) -> Option<Span<Counted>> {
        self.next_or(store, after, |doubtful| Counted {
            blocks: doubtful.len() as u64,
            doubtful,
            count: Count::default(),
            forecast: Some(Arc::default()),
        })
    }

    /// Records that nothing is to be done for a doubtful block. Without a `prospect`, its span has no forecast.
    pub(crate) fn confirm(&mut self, name: BlockRef, count: &Count, prospect: Option<&Prospect>) {
        if let Some(span) = self.around(name)
            && span.value.doubtful.remove(&name)
        {
            span.value.count.add(count);
            match (prospect, &mut span.value.forecast) {
                (Some(prospect), Some(forecast)) => Arc::make_mut(forecast).add(prospect),
                (_, forecast) => *forecast = None,
            }
        }
    }

    /// Replaces each count with the [forecast](Forecast::count) for these peers, or forgets it.
    pub(crate) fn revise(
        &mut self,
        down: &BTreeSet<PeerId>,
        are_on_one_host: impl Fn(&[PeerId]) -> bool,
    ) {
        self.retain(|span| {
            let count = span.forecast.as_ref().and_then(|it| it.count(down, &are_on_one_host));
            count.map(|count| span.count = count).is_some()
        });
    }

    /// Removes the spans with these last names if too many of their blocks are still doubtful.
    pub(crate) fn trim(&mut self, spans: &[BlockRef]) {
        for &last in spans {
            if self.around(last).is_some_and(|span| span.value.doubtful.len() > DOUBTFUL_MAX) {
                self.forget(last);
            }
        }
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
        while let Some(Span { last, value: span, .. }) = survey.next(store, after) {
            after = Some(last);
            looked_at += span.doubtful.len();
            sum += span.count.on_one_host + span.doubtful.len() as u64;
            for name in span.doubtful.into_iter().filter(|it| !wrong(it.index.0)) {
                survey.confirm(name, &Count { on_one_host: 1, ..Count::default() }, None);
            }
            survey.trim(&[last]);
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
