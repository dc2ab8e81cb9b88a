//! Checks the content of a snapshot: the volume at one moment between the request and the answer,
//! and never anything else later.

use std::sync::{Arc, Mutex};

use super::super::node::lock;
use super::Generation;

/// A snapshot that was confirmed. Clones share its content.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) name: String,
    generation: Arc<Mutex<Generation>>,
    /// The least and the most effects of that generation that it has.
    from: usize,
    to: usize,
    /// The content found by the first reader, which must never change.
    content: Arc<Mutex<Option<Vec<u64>>>>,
}

impl Snapshot {
    pub(crate) fn new(name: String, generation: &Arc<Mutex<Generation>>, from: usize) -> Self {
        let to = lock(generation).effects.len();
        Self { name, generation: Arc::clone(generation), from, to, content: Arc::default() }
    }

    pub(super) fn is_of(&self, generation: &Arc<Mutex<Generation>>) -> bool {
        Arc::ptr_eq(&self.generation, generation)
    }

    pub(crate) fn content(&self) -> Option<Vec<u64>> {
        lock(&self.content).clone()
    }

    /// Whether it may have this content.
    pub(crate) fn can_have(&self, found: &[u64]) -> bool {
        match &*lock(&self.content) {
            Some(content) => content == found,
            None => lock(&self.generation).had(self.from..self.to, found),
        }
    }

    /// Whether `other`, a snapshot of the same group, has a write that was sent after the
    /// acknowledgement of a write that this one lacks. `None` unless both were read.
    pub(crate) fn misses_cause_of(&self, other: &Self) -> Option<bool> {
        let ((_, most), (least, _)) = (self.counts()?, other.counts()?);
        let Some(last) = least.checked_sub(1) else { return Some(false) };
        let sent = lock(&other.generation).effects[last].issued;
        Some(lock(&self.generation).accepted_before(sent) > most)
    }

    fn counts(&self) -> Option<(usize, usize)> {
        let content = self.content()?;
        lock(&self.generation).counts(self.from..self.to, &content)
    }

    /// Checks the content that a reader found.
    pub(crate) fn check(&self, found: Vec<u64>) -> Result<(), String> {
        let is_right = self.can_have(&found);
        let mut content = lock(&self.content);
        if !is_right {
            let before = if content.is_some() { "what it was" } else { "any moment of it" };
            return Err(format!("snapshot {:?} is not {before}", self.name));
        }
        *content = Some(found);
        Ok(())
    }
}
