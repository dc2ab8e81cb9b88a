//! What lies outside of both clusters: the backup store with its faults, the images of imports, and the date.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::sleep;
use torus_backup::Backend;
use torus_simulation::Chance;

use super::FeatureBug;
use crate::Context;

pub(super) const STORE_URL: &str = "file:///store";
/// The date at which a run begins, in January 2027.
pub(super) const START_MS: u64 = 1_800_000_000_000;

type Cause = Box<dyn Error + Send + Sync>;
type Objects = BTreeMap<String, Bytes>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Working,
    /// All requests fail. A write may have taken effect.
    Failing,
    /// The store looks empty, and what is written goes below its mount point.
    Unmounted,
}

pub(super) struct Outside {
    context: Arc<Context>,
    chance: Chance,
    /// By the address of their store or image.
    objects: RefCell<BTreeMap<String, Objects>>,
    condition: Cell<Condition>,
    /// The store answers with an error for these objects, until they are written again.
    unreadable: RefCell<BTreeSet<String>>,
    /// Until when objects are locked.
    locks: RefCell<BTreeMap<String, u64>>,
    /// How far the date is ahead of the simulated time.
    pub(super) skipped_ms: Cell<u64>,
    /// The index of this folder looks empty until it is written to.
    pub(super) hidden: RefCell<Option<String>>,
    /// Whether the store loses objects and is rolled back. No mirror and no running restore could survive that.
    pub(super) loses_data: bool,
}

impl Outside {
    pub(super) fn new(context: &Arc<Context>) -> Rc<Self> {
        let chance = Chance::new(context.seed, "outside");
        let (loses_data, condition) = (chance.percent(25), Cell::new(Condition::Working));
        Rc::new(Self {
            context: Arc::clone(context),
            chance,
            objects: RefCell::default(),
            condition,
            unreadable: RefCell::default(),
            locks: RefCell::default(),
            skipped_ms: Cell::new(0),
            hidden: RefCell::default(),
            loses_data,
        })
    }

    pub(super) fn now_ms(&self) -> u64 {
        START_MS + self.skipped_ms.get() + self.context.trace.now_ms()
    }

    pub(super) fn add_image(&self, url: &str, image: Bytes) {
        self.with(url, |objects| objects.insert(String::new(), image));
    }

    /// Deletes every object whose lock would have ended by this time.
    pub(super) fn attack(&self, ms: u64) {
        let is_locked =
            |name: &String| self.locks.borrow().get(name).is_some_and(|until| *until >= ms);
        self.with(STORE_URL, |objects| objects.retain(|name, _| is_locked(name)));
    }

    fn is_hidden(&self, name: &str) -> bool {
        self.hidden
            .borrow()
            .as_ref()
            .is_some_and(|folder| name.starts_with(&format!("index/{folder}/")))
    }

    /// Injects faults until it is dropped.
    pub(super) async fn inject_faults(&self) {
        let mut earlier = self.with(STORE_URL, |objects| objects.clone());
        loop {
            sleep(self.chance.millis(0..20_000)).await;
            let fault = match self.chance.within(0..if self.loses_data { 8 } else { 4 }) {
                0 => self.interrupt(Condition::Failing, "the backup store was unreadable").await,
                1 => self.interrupt(Condition::Unmounted, "the backup store was unmounted").await,
                2 => self.lose_label(),
                3 => self.add_side_files(),
                4 => {
                    let mut names: Vec<_> =
                        self.with(STORE_URL, |objects| objects.keys().cloned().collect());
                    names.retain(|name| name.starts_with("data/") && self.chance.percent(10));
                    self.unreadable.borrow_mut().extend(names);
                    "the backup store had unreadable objects"
                }
                5 => {
                    self.with(STORE_URL, |objects| std::mem::swap(objects, &mut earlier));
                    "the backup store was rolled back"
                }
                _ => {
                    let is_lost =
                        |name: &String| name.starts_with("data/") && self.chance.percent(10);
                    self.with(STORE_URL, |objects| objects.retain(|name, _| !is_lost(name)));
                    "the backup store has lost objects"
                }
            };
            self.context.trace.sometimes(fault);
            earlier = self.with(STORE_URL, |objects| objects.clone());
        }
    }

    /// One of its two copies.
    fn lose_label(&self) -> &'static str {
        let names = ["index/torus-store", "index/torus-store-copy"];
        self.with(STORE_URL, |objects| {
            if names.iter().all(|name| objects.contains_key(*name)) {
                objects.remove(*self.chance.pick(&names));
            }
        });
        "the backup store has lost a label"
    }

    /// As the file servers of Synology do.
    fn add_side_files(&self) -> &'static str {
        self.with(STORE_URL, |objects| {
            let places = objects
                .keys()
                .filter(|name| !name.contains('@'))
                .filter_map(|name| name.rsplit_once('/'));
            let names: Vec<_> = places
                .map(|(folder, name)| format!("{folder}/@eaDir/{name}@SynoEAStream"))
                .collect();
            objects.extend(names.into_iter().map(|name| (name, Bytes::new())));
        });
        "the backup store has got side files"
    }

    async fn interrupt(&self, condition: Condition, fault: &'static str) -> &'static str {
        self.condition.set(condition);
        sleep(self.chance.millis(50..8000)).await;
        self.heal();
        fault
    }

    pub(super) fn heal(&self) {
        self.condition.set(Condition::Working);
    }

    fn with<T>(&self, url: &str, action: impl FnOnce(&mut Objects) -> T) -> T {
        action(self.objects.borrow_mut().entry(url.to_owned()).or_default())
    }
}

/// The outside as the agents see it.
pub(super) struct Access(pub(super) Rc<Outside>);

impl torus_backup::World for Access {
    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn random(&self) -> u128 {
        u128::from(self.0.chance.draw()) << 64 | u128::from(self.0.chance.draw())
    }

    fn connect(&self, url: &str) -> Box<dyn Backend> {
        Box::new(Connection { outside: Rc::clone(&self.0), url: url.to_owned() })
    }
}

struct Connection {
    outside: Rc<Outside>,
    url: String,
}

impl Connection {
    async fn request<T>(&self, action: impl FnOnce(&mut Objects) -> T) -> Result<T, Cause> {
        let outside = &self.outside;
        sleep(outside.chance.millis(1..30)).await;
        match outside.condition.get() {
            Condition::Working => Ok(outside.with(&self.url, action)),
            Condition::Unmounted => Ok(action(&mut Objects::new())),
            Condition::Failing => {
                if outside.chance.percent(30) {
                    outside.with(&self.url, action);
                }
                Err("the store does not answer".into())
            }
        }
    }
}

#[async_trait(?Send)]
impl Backend for Connection {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        let found = self.request(|objects| objects.get(name).cloned()).await?;
        match found.is_some() && self.outside.unreadable.borrow().contains(name) {
            true => Err("the object has rotted".into()),
            false => Ok(found.filter(|_| !self.outside.is_hidden(name))),
        }
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        self.request(|objects| objects.insert(name.to_owned(), bytes)).await?;
        self.outside.unreadable.borrow_mut().remove(name);
        if self.outside.is_hidden(name) {
            self.outside.hidden.take();
        }
        Ok(())
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        let prefix = format!("{folder}/");
        self.request(|objects| {
            objects
                .keys()
                .filter(|name| name.starts_with(&prefix) && !self.outside.is_hidden(name))
                .cloned()
                .collect()
        })
        .await
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        self.request(|objects| drop(objects.remove(name))).await
    }

    async fn lock(&self, name: &str, until_ms: u64) -> Result<bool, Cause> {
        let exists = self.request(|objects| objects.contains_key(name)).await?;
        if exists {
            let mut locks = self.outside.locks.borrow_mut();
            let lock = locks.entry(name.to_owned()).or_insert(until_ms);
            if self.outside.context.feature_bug.get() != Some(&FeatureBug::LocksNotRenewed) {
                *lock = until_ms.max(*lock);
            }
        }
        Ok(exists)
    }
}
