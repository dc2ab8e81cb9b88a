//! The volumes and snapshots that a process has open, by name.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::reopening::ReopeningVolume;
use crate::space::SpaceWait;

/// The slots in use by name. Clients can ask for any number of names, so the rest is forgotten.
#[derive(Default)]
pub(crate) struct Slots(Mutex<BTreeMap<String, Weak<Slot>>>);

impl Slots {
    pub(crate) fn get(&self, name: &str) -> Arc<Slot> {
        let mut slots = self.0.lock();
        slots.retain(|_, slot| slot.strong_count() > 0);
        let found = slots.get(name).and_then(Weak::upgrade);
        found.unwrap_or_else(|| {
            let slot = Arc::default();
            slots.insert(name.to_owned(), Arc::downgrade(&slot));
            slot
        })
    }
}

/// A volume or snapshot that has users.
#[derive(Default)]
pub(crate) struct Slot {
    /// Is locked while it is opened or closed.
    pub(crate) held: tokio::sync::Mutex<Held>,
    pub(crate) space: SpaceWait,
}

#[derive(Default)]
pub(crate) struct Held {
    pub(crate) volume: Option<Arc<ReopeningVolume>>,
    /// Some may still have a former volume, which could not be opened again after it had failed.
    pub(crate) users: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_forgotten_when_nobody_uses_them() {
        let slots = Slots::default();
        let used = slots.get("disk");
        for number in 0..1000 {
            slots.get(&format!("made up {number}"));
        }
        assert!(slots.0.lock().len() <= 2);
        assert!(Arc::ptr_eq(&used, &slots.get("disk")));
    }
}
