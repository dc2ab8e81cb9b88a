//! Makes a map name the targets of a [forwarding](crate::forwarding) in place of its sources. No data is copied. Then reads
//! need no second lookup, and the forwarding can go with the last older snapshot.
//!
//! Pure. Each step is short, and the map may change between two steps.

use std::collections::BTreeMap;

use torus_blockstore::{BlockRef, INodeRef, Seal};

use crate::PageCache;
use crate::extent::{Location, StoredRun};
use crate::forwarding::Moves;
use crate::map::Map;

/// How many parts of the table one step scans, and how many sources it retires.
const PARTS: u32 = 8;
const RETIRED: usize = 2048;

/// The next runs of a forwarding's map, and the page after them.
pub(crate) type NextRuns = Option<(Vec<(StoredRun, Seal)>, u64)>;

pub(crate) struct Adoption {
    pub(crate) moves: Moves,
    /// The generation of the targets.
    generation: INodeRef,
    /// The first part of the table that was not scanned yet.
    part: u32,
    /// The numbers of the sources and of the targets that the table has. An earlier attempt may have added some.
    sources: Vec<u32>,
    targets: BTreeMap<BlockRef, u32>,
    runs: Vec<(StoredRun, Seal)>,
    next: Option<u64>,
}

/// What the next step needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// The objects that the map has requested must be loaded.
    Loads,
    /// The runs of the forwarding's map from this page on must be read.
    Runs(u64),
}

impl Adoption {
    pub(crate) fn new(moves: Moves, generation: INodeRef) -> Self {
        Self {
            moves,
            generation,
            part: 0,
            sources: Vec::new(),
            targets: BTreeMap::new(),
            runs: Vec::new(),
            next: Some(0),
        }
    }

    pub(crate) fn take_runs(&mut self, runs: NextRuns) {
        let (runs, next) = runs.unzip();
        self.runs = runs.unwrap_or_default();
        self.next = next;
    }

    /// Changes at most `runs_max` runs. Returns `None` when the map names no source any more.
    pub(crate) fn step(
        &mut self,
        map: &mut Map,
        cache: &PageCache,
        runs_max: usize,
    ) -> Option<Need> {
        if !map.request_table() {
            return Some(Need::Loads);
        }
        if self.part < map.table.part_count() {
            for (number, entry) in
                (self.part..self.part + PARTS).flat_map(|part| map.table.entries_of(part))
            {
                if self.moves.sources.contains(entry.block) {
                    self.sources.push(number);
                } else if (entry.block.volume, entry.block.inode)
                    == (self.generation.volume, self.generation.inode)
                {
                    self.targets.insert(entry.block, number);
                }
            }
            self.part += PARTS;
            return Some(Need::Nothing);
        }
        // Parts that are added from now on need no scan.
        self.part = u32::MAX;
        let mut changed = 0;
        for (run, seal) in std::mem::take(&mut self.runs) {
            match changed < runs_max && map.ready(run.page, run.count) {
                true => changed += usize::from(self.adopt(run, seal, map, cache)),
                false => self.runs.push((run, seal)),
            }
        }
        if !self.runs.is_empty() {
            return Some(if changed < runs_max { Need::Loads } else { Need::Nothing });
        }
        if let Some(page) = self.next {
            return Some(Need::Runs(page));
        }
        for number in self.sources.split_off(self.sources.len().saturating_sub(RETIRED)) {
            // A repaired block stays a part of the log that a history keeps.
            if map.table.get(number).is_some_and(|entry| self.moves.sources.contains(entry.block))
                && !map.table.is_kept(number)
            {
                map.table.retire(number);
            }
        }
        (!self.sources.is_empty()).then_some(Need::Nothing)
    }

    /// Points the map at the new location of a run. Returns whether it had any of these pages in a source.
    fn adopt(&mut self, moved: StoredRun, seal: Seal, map: &mut Map, cache: &PageCache) -> bool {
        let mut stale = Vec::new();
        map.lookup(moved.page, moved.count, |run| {
            stale.extend(map.resolve(run).filter(|it| self.moves.sources.contains(it.block)))
        });
        for from in &stale {
            let to = moved.part((from.page - moved.page) as u32, from.count);
            let known = self.targets.get(&to.block).copied();
            let block = known
                .filter(|number| map.table.get(*number).is_some_and(|it| it.block == to.block))
                .unwrap_or_else(|| {
                    let number = map.table.add_any(to.block);
                    map.table.sealed(number, seal);
                    self.targets.insert(to.block, number);
                    number
                });
            map.set(to.page, to.count, Some(Location { block, position: to.position }));
            from.pages().zip(to.pages()).for_each(|(from, to)| cache.moved(from, to));
        }
        !stale.is_empty()
    }
}
