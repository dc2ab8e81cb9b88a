//! Checks the content of a snapshot: the volume at one moment between the request and the answer,
//! and never anything else later.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use super::super::node::lock;
use super::Generation;

/// A snapshot that was confirmed. Clones share its content.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) name: String,
    /// It is one of these. Only a second of a history has several.
    pub(super) prefixes: Vec<Prefixes>,
    /// The content found by the first reader, which must never change.
    content: Arc<Mutex<Option<Vec<u64>>>>,
}

/// The contents after some of the first effects of a generation.
#[derive(Clone)]
pub(super) struct Prefixes {
    generation: Arc<Mutex<Generation>>,
    /// From the least to the most effects.
    counts: Range<usize>,
}

impl Prefixes {
    pub(super) fn new(generation: &Arc<Mutex<Generation>>, counts: Range<usize>) -> Self {
        Self { generation: Arc::clone(generation), counts }
    }
}

impl Snapshot {
    pub(crate) fn new(name: String, generation: &Arc<Mutex<Generation>>, from: usize) -> Self {
        let to = lock(generation).effects.len();
        Self::one_of(name, vec![Prefixes::new(generation, from..to)])
    }

    pub(super) fn one_of(name: String, prefixes: Vec<Prefixes>) -> Self {
        Self { name, prefixes, content: Arc::default() }
    }

    fn generation(&self) -> &Arc<Mutex<Generation>> {
        &self.prefixes[0].generation
    }

    pub(super) fn is_of(&self, generation: &Arc<Mutex<Generation>>) -> bool {
        Arc::ptr_eq(self.generation(), generation)
    }

    pub(crate) fn content(&self) -> Option<Vec<u64>> {
        lock(&self.content).clone()
    }

    /// Whether it may have this content.
    pub(crate) fn can_have(&self, found: &[u64]) -> bool {
        match &*lock(&self.content) {
            Some(content) => content == found,
            None => {
                self.prefixes.iter().any(|it| lock(&it.generation).had(it.counts.clone(), found))
            }
        }
    }

    /// Whether `other`, a snapshot of the same group, has a write that was sent after the
    /// acknowledgement of a write that this one lacks. `None` unless both were read.
    pub(crate) fn misses_cause_of(&self, other: &Self) -> Option<bool> {
        let ((_, most), (least, _)) = (self.counts()?, other.counts()?);
        let Some(last) = least.checked_sub(1) else { return Some(false) };
        let sent = lock(other.generation()).effects[last].issued;
        Some(lock(self.generation()).accepted_before(sent) > most)
    }

    fn counts(&self) -> Option<(usize, usize)> {
        let content = self.content()?;
        lock(self.generation()).counts(self.prefixes[0].counts.clone(), &content)
    }

    /// Checks the content that a reader found.
    pub(crate) fn check(&self, found: Vec<u64>) -> Result<(), String> {
        let is_right = self.can_have(&found);
        let mut content = lock(&self.content);
        if !is_right {
            let before = if content.is_some() { "what it was" } else { "any moment of it" };
            let counts = |it: &Prefixes| {
                let generation = lock(&it.generation);
                let all = generation.counts(0..generation.effects.len(), &found);
                format!("it fits {all:?} effects, and must fit {:?}", it.counts)
            };
            let counts = Vec::from_iter(self.prefixes.iter().map(counts)).join("; or ");
            return Err(format!("snapshot {:?} is not {before}: {counts}", self.name));
        }
        *content = Some(found);
        Ok(())
    }
}
