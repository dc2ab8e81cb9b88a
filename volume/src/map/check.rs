//! The invariants of the map. They cost a pass over all that is in memory.

use std::collections::BTreeMap;

use super::{Map, Slot};
use crate::extent::LEAF_PAGES;
use crate::record::PAGE;
use crate::table::Totals;

impl Map {
    pub(crate) fn check(&self) {
        let mut mapped = BTreeMap::<u32, u32>::new();
        let mut memory = 0;
        for slot in self.leaves.values() {
            let Slot::Loaded { leaf, .. } = slot else { continue };
            memory += leaf.memory();
            leaf.lookup(0, LEAF_PAGES as u16, |run| {
                if let Some(location) = run.location {
                    *mapped.entry(location.block).or_default() += run.count;
                }
            });
        }
        assert_eq!(self.memory, memory, "the memory of the leaves");
        for (number, pages) in mapped {
            assert!(
                self.table.block(number).is_some(),
                "block {number} is mapped, but not in memory"
            );
            // A retired block has no entry.
            let live = self.table.get(number).map_or(pages, |entry| entry.live);
            assert!(live >= pages, "block {number} has {pages} mapped pages, but counts {live}");
        }
        if self.table.unloaded_parts().next().is_none() {
            self.check_totals(self.table.totals());
        }
    }

    fn check_totals(&self, totals: Totals) {
        let own =
            self.table.iter().map(|(_, entry)| entry).filter(|entry| self.table.is_own(entry));
        let (pages, saved) = own.fold((0, 0), |(pages, saved), entry| {
            (pages + u64::from(entry.live), saved + u64::from(entry.saved))
        });
        assert_eq!(totals.own_pages, pages, "the sum of the live pages");
        assert_eq!(
            totals.live_bytes(),
            pages * u64::from(PAGE) - saved,
            "the sum of the live bytes"
        );
    }
}
