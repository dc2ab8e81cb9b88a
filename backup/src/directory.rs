//! Finds the series that a volume's name may stand for, without reading the manifests of the others.
//!
//! A series has an empty object `index/names-FOLDER-FILTER`. The filter is a Bloom filter of the names in its manifests: 16
//! hexadecimal digits, with the three bits set that the first three bytes of each name's keyed hash give, modulo 64. The
//! object is written before the manifest. So one list of the top of the index has all folders and their filters. A folder
//! without any, as those of older releases, may have any name.
//!
//! When a volume gets another name, the former object is deleted first. So the loss of the new one hides no backup.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, Result};
use crate::store::{LABEL, Store};

const PREFIX: &str = "index/names-";

impl Store {
    /// Records that a series has manifests with these names, or will have. `None`: they are not known.
    pub(crate) async fn announce(
        &self,
        folder: &str,
        names: Option<&BTreeSet<String>>,
    ) -> Result<()> {
        let (name, new) = (self.announcement(folder, names), self.filter_of_all(names));
        if matches!(self.get::<()>(&name).await, Ok(Some(()))) {
            return Ok(());
        }
        let is_outdated = |former: &String| {
            parse(former).is_some_and(|(of, former)| of == folder && former & !new == 0)
        };
        let outdated = match self.entries_up_to(LABEL).await {
            // Backups go on while the listings are broken.
            Err(Error::IncompleteList { .. }) => Vec::new(),
            entries => entries?.into_iter().filter(is_outdated).collect(),
        };
        // Filters add up, and a store that refuses this deletion refuses that of the new object too.
        if let Err(error) = self.delete(outdated).await {
            tracing::debug!(%error, folder, "the former names of a series stay in the store");
        }
        self.put(&name, &()).await
    }

    /// The name of the object that records this.
    pub(crate) fn announcement(&self, folder: &str, names: Option<&BTreeSet<String>>) -> String {
        format!("{PREFIX}{folder}-{:016x}", self.filter_of_all(names))
    }

    /// The folders that may have a backup of a volume with one of these names, and those of `others` that exist.
    pub(crate) async fn folders_for(
        &self,
        names: &BTreeSet<&str>,
        others: &BTreeSet<&str>,
    ) -> Result<BTreeSet<String>> {
        let entries = self.entries_up_to(LABEL).await?;
        let mut filters = BTreeMap::<_, u64>::new();
        for (folder, filter) in entries.iter().filter_map(|name| parse(name)) {
            *filters.entry(folder).or_default() |= filter;
        }
        let wanted = Vec::from_iter(names.iter().map(|name| self.filter(name)));
        let may_match = |folder: &&str| {
            let has_name = |filter: &u64| wanted.iter().any(|bits| bits & !filter == 0);
            others.contains(folder) || filters.get(folder).is_none_or(has_name)
        };
        let folders = entries.iter().filter_map(|it| it.strip_prefix("index/")?.strip_suffix('/'));
        Ok(folders.filter(may_match).map(str::to_owned).collect())
    }

    fn filter_of_all(&self, names: Option<&BTreeSet<String>>) -> u64 {
        names.map_or(u64::MAX, |names| names.iter().fold(0, |all, it| all | self.filter(it)))
    }

    fn filter(&self, name: &str) -> u64 {
        self.hash(name.as_bytes())[..3].iter().fold(0, |bits, byte| bits | 1 << (byte % 64))
    }
}

fn parse(name: &str) -> Option<(&str, u64)> {
    let (folder, filter) = name.strip_prefix(PREFIX)?.rsplit_once('-')?;
    Some((folder, u64::from_str_radix(filter, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn golden_name() {
        let store = Store::in_memory(Box::new(InMemory::new())).await;
        let names = ["db", "log"].map(str::to_owned).into();
        assert_eq!(store.announcement("a", Some(&names)), "index/names-a-2060080000001010");
    }
}
