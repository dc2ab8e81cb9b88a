//! Remembers something about each *span* of adjacent names in a store, until a block in that span changes.
//!
//! A span has either copies, or pieces of one volume.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockRef, BlockStore, VolumeId};

use super::listing::{first_in, last_in};

/// The most blocks in a span.
pub(crate) const SPAN: usize = 512;

pub(crate) struct Spans<T> {
    by_last: BTreeMap<BlockRef, Span<T>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Span<T> {
    pub(crate) first: BlockRef,
    pub(crate) last: BlockRef,
    pub(crate) value: T,
}

impl<T> Span<T> {
    pub(crate) fn has_pieces(&self) -> bool {
        self.first.piece().is_some()
    }
}

impl<T> Default for Spans<T> {
    fn default() -> Self {
        Self { by_last: BTreeMap::new() }
    }
}

impl<T: Clone> Spans<T> {
    /// The span of the first block after `after`. If there is none, it makes one, with the value of `new` for its names.
    ///
    /// It lists the store itself: a change that the list misses is [reported](Self::forget) after the span exists.
    pub(super) fn next_or(
        &mut self,
        store: &dyn BlockStore,
        after: Option<BlockRef>,
        new: impl FnOnce(BTreeSet<BlockRef>) -> T,
    ) -> Option<Span<T>> {
        let (first, _) = store.list(after, 1).pop()?;
        let end = match self.by_last.range(first..).next() {
            Some((_, span)) if span.first <= first => return Some(span.clone()),
            later => later.map(|(_, span)| span.first),
        };
        let names = store.list(after, SPAN).into_iter().map(|(name, _)| name);
        let sort = |name: &BlockRef| name.piece().map(|_| name.volume);
        let belongs =
            |name: &BlockRef| sort(name) == sort(&first) && end.is_none_or(|end| *name < end);
        let mut names: BTreeSet<_> = names.take_while(belongs).collect();
        // It may have been deleted since.
        names.insert(first);
        let span = Span { first: *names.first()?, last: *names.last()?, value: new(names) };
        self.by_last.insert(span.last, span.clone());
        Some(span)
    }

    /// The span that this name falls into.
    pub(super) fn around(&mut self, name: BlockRef) -> Option<&mut Span<T>> {
        let (_, span) = self.by_last.range_mut(name..).next()?;
        (span.first <= name).then_some(span)
    }

    /// Must be called after a local block was added, sealed, replaced or deleted.
    pub(super) fn forget(&mut self, name: BlockRef) {
        if let Some(last) = self.around(name).map(|span| span.last) {
            self.by_last.remove(&last);
        }
    }

    /// Forgets the blocks from `first` to `last`.
    pub(crate) fn forget_all(&mut self, first: BlockRef, last: BlockRef) {
        while let Some((&end, _)) =
            self.by_last.range(first..).next().filter(|it| it.1.first <= last)
        {
            self.by_last.remove(&end);
        }
    }

    /// Forgets the spans for whose values `keep` returns `false`.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut T) -> bool) {
        self.by_last.retain(|_, span| keep(&mut span.value));
    }

    /// Forgets the blocks of these volumes, which may have other places now.
    pub(crate) fn forget_volumes(&mut self, volumes: &BTreeSet<VolumeId>) {
        for &volume in volumes {
            if let Some(last) = last_in(volume) {
                self.forget_all(first_in(volume), last);
            }
        }
    }
}
