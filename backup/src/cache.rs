//! Keeps the values that were used last. Who asks for one that is being loaded waits for it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use tokio::sync::OnceCell;

use crate::error::Result;

type Slot<V> = Rc<OnceCell<Rc<V>>>;

pub(crate) struct Cache<K, V> {
    capacity: usize,
    /// The newest first.
    slots: RefCell<VecDeque<(K, Slot<V>)>>,
}

impl<K: PartialEq, V> Cache<K, V> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity, slots: RefCell::default() }
    }

    pub(crate) async fn get(&self, key: K, load: impl Future<Output = Result<V>>) -> Result<Rc<V>> {
        self.slot(key).get_or_try_init(async || load.await.map(Rc::new)).await.cloned()
    }

    pub(crate) fn clear(&self) {
        self.slots.borrow_mut().clear();
    }

    fn slot(&self, key: K) -> Slot<V> {
        let mut slots = self.slots.borrow_mut();
        let found =
            slots.iter().position(|(other, _)| *other == key).and_then(|at| slots.remove(at));
        let slot = found.map_or_else(Slot::default, |(_, slot)| slot);
        slots.push_front((key, Rc::clone(&slot)));
        slots.truncate(self.capacity);
        slot
    }
}
