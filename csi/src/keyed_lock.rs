//! Runs calls about the same thing one after another.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// A lock for each name that is in use.
#[derive(Default)]
pub(crate) struct KeyedLock(Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl KeyedLock {
    pub(crate) async fn lock(&self, name: impl ToString) -> OwnedMutexGuard<()> {
        self.lock_of(name.to_string()).lock_owned().await
    }

    /// `None` if it is locked.
    pub(crate) fn try_lock(&self, name: impl ToString) -> Option<OwnedMutexGuard<()>> {
        self.lock_of(name.to_string()).try_lock_owned().ok()
    }

    fn lock_of(&self, name: String) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.0.lock();
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = all.get(&name).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(name, Arc::downgrade(&lock));
        lock
    }
}
