//! What interrupted writes leave in a folder.

use std::cell::Cell;
use std::fs;
use std::path::Path;

use async_trait::async_trait;
use object_store::memory::InMemory;

use super::*;

const PART: &str = "part-0123456789abcdef0123456789abcdef";

async fn add(root: &Path) -> Result<Store> {
    let url = format!("file://{}", root.display());
    let mut settings = StoreSettings { url, ..StoreSettings::default() };
    let mut secret = Secret::default();
    Store::add(&mut settings, &mut secret, None).await?;
    Store::open(settings, &secret).await
}

fn leave(root: &Path, name: &str) {
    fs::create_dir_all(root.join(parent(name))).unwrap();
    fs::write(root.join(name), "half").unwrap();
}

#[tokio::test]
async fn only_half_written_objects_outside_of_the_data_are_listed_as_such() {
    let root = tempfile::tempdir().unwrap();
    let store = add(root.path()).await.unwrap();
    let expected = [&format!("index/a/{PART}"), "index/a/state#12", "mirrors/a/1#1"];
    let others = ["data/a/1/00#1", "index/a#1/state", "index/a/#state#", "index/a/part-1"];
    expected.iter().chain(&others).for_each(|name| leave(root.path(), name));
    let mut found = store.half_written().await.unwrap();
    found.sort();
    assert_eq!(found, expected);
}

#[tokio::test]
async fn a_deletion_takes_the_folders_that_it_has_emptied() {
    let root = tempfile::tempdir().unwrap();
    let store = add(root.path()).await.unwrap();
    let names = ["data/a/1/00", "data/a/2/00#1", "data/b/1/00"];
    names.iter().for_each(|name| leave(root.path(), name));
    let missing = "data/c/1/00".to_owned();
    store.delete([store.list("data/a").await.unwrap(), vec![missing]].concat()).await.unwrap();
    assert_eq!(store.list("data").await.unwrap(), ["data/b/1/00"]);
    assert!(!root.path().join("data/a").exists());
    assert!(store.delete(["../outside".to_owned()]).await.is_err());
}

#[tokio::test]
async fn a_store_can_be_added_after_the_first_attempt_was_interrupted() {
    for (left, is_added) in [(PART, true), ("torus-store#1", true), ("a/state", false)] {
        let root = tempfile::tempdir().unwrap();
        leave(root.path(), &format!("index/{left}"));
        assert_eq!(add(root.path()).await.is_ok(), is_added, "{left}");
    }
}

/// A store in which a prune deletes the file of every second write.
#[derive(Default)]
struct Pruned {
    objects: InMemory,
    has_failed: Cell<bool>,
}

#[async_trait(?Send)]
impl Backend for Pruned {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        self.objects.read(name).await
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        if self.has_failed.replace(!self.has_failed.get()) {
            self.objects.write(name, bytes).await
        } else {
            Err(io::Error::from(io::ErrorKind::NotFound).into())
        }
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        self.objects.names(folder).await
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        self.objects.remove(name).await
    }
}

#[tokio::test]
async fn a_write_survives_the_prune_of_another_cluster() {
    let store = Store::in_memory(Box::new(Pruned::default())).await;
    store.put("index/a/state", &7u64).await.unwrap();
    assert_eq!(store.get::<u64>("index/a/state").await.unwrap(), Some(7));
}

/// A store whose listings are empty.
struct Unlisted(InMemory);

#[async_trait(?Send)]
impl Backend for Unlisted {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        self.0.read(name).await
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        self.0.write(name, bytes).await
    }

    async fn names(&self, _: &str) -> Result<Vec<String>, Cause> {
        Ok(Vec::new())
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        self.0.remove(name).await
    }
}

#[tokio::test]
async fn a_series_is_announced_although_the_listings_are_empty() {
    let store = Store::in_memory(Box::new(Unlisted(InMemory::new()))).await;
    store.announce("a", None).await.unwrap();
    assert_eq!(store.get(&store.announcement("a", None)).await.unwrap(), Some(()));
}
