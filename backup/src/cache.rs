//! Keeps the values that were used last. A caller that asks for one that is being loaded waits for it.

use std::cell::RefCell;
use std::hash::Hash;
use std::num::NonZeroUsize;
use std::rc::Rc;

use lru::LruCache;
use tokio::sync::OnceCell;

use crate::error::Result;

type Slot<V> = Rc<OnceCell<Rc<V>>>;

pub(crate) struct Cache<K, V> {
    slots: RefCell<LruCache<K, Slot<V>>>,
}

impl<K: Eq + Hash, V> Cache<K, V> {
    pub(crate) fn new(capacity: usize) -> Self {
        let capacity = NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN);
        Self { slots: RefCell::new(LruCache::new(capacity)) }
    }

    pub(crate) async fn get(&self, key: K, load: impl Future<Output = Result<V>>) -> Result<Rc<V>> {
        let slot = Rc::clone(self.slots.borrow_mut().get_or_insert(key, Slot::default));
        slot.get_or_try_init(async || load.await.map(Rc::new)).await.cloned()
    }

    pub(crate) fn clear(&self) {
        self.slots.borrow_mut().clear();
    }
}
