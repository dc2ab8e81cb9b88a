//! Finds the series that a volume's name may stand for, without reading the manifests of the others.
//!
//! A series has an empty object `index/names-FOLDER-FILTER`. The filter is a Bloom filter of the names in its manifests: 16
//! hexadecimal digits, with the three bits set that the first three bytes of each name's keyed hash give, modulo 64. The
//! object is written before the manifest, and a series whose volume gets another name gets another one. So one list of the
//! top of the index has all folders and their filters. A folder without any, as those of older releases, may have any name.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Result;
use crate::store::{LABEL, Store};

const PREFIX: &str = "index/names-";

impl Store {
    /// Records that a series has manifests with these names, or will have. `None`: they are not known.
    pub(crate) async fn announce(
        &self,
        folder: &str,
        names: Option<&BTreeSet<String>>,
    ) -> Result<()> {
        self.put(&self.announcement(folder, names), &()).await
    }

    /// The name of the object that records this.
    pub(crate) fn announcement(&self, folder: &str, names: Option<&BTreeSet<String>>) -> String {
        let of_all =
            |names: &BTreeSet<String>| names.iter().fold(0, |all, it| all | self.filter(it));
        format!("{PREFIX}{folder}-{:016x}", names.map_or(u64::MAX, of_all))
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
