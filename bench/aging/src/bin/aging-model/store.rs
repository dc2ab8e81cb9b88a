//! The blocks of a volume, and the policies that free them.

use std::collections::BTreeSet;

use crate::history::PAGES;

const BLOCK_PAGES: usize = 127;
/// A leaf of 12 KiB maps this many pages.
const LEAF_PAGES: usize = 1024;

/// `begin` and `end` are the shares of garbage at which copying begins and ends: 5 means a fifth.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Policy {
    /// A block stays for as long as any of its pages is needed.
    KeepBlocks,
    /// While half of the head's blocks is garbage, its pages are copied. Snapshots keep the old blocks too.
    CopyForHead,
    /// Needed pages are copied once, and each snapshot gets a new map. Snapshots share the leaves that are equal.
    RewriteMaps { begin: usize, end: usize },
    /// Needed pages are copied once, and one more map says where they went.
    Forward { begin: usize, end: usize },
    /// Peers free single pages of sealed blocks.
    PunchHoles,
}

/// A stored page. The snapshots from `born` up to before `died` have it.
#[derive(Clone, Copy)]
struct Version {
    page: usize,
    born: usize,
    died: usize,
    /// The version that a client wrote, if this is a second copy of it.
    original: usize,
}

const ALIVE: usize = usize::MAX;

pub(crate) struct Store {
    policy: Policy,
    versions: Vec<Version>,
    /// The version of each page in the head.
    head: Vec<usize>,
    blocks: Vec<Vec<usize>>,
    snapshots: BTreeSet<usize>,
    next_snapshot: usize,
}

impl Store {
    pub(crate) fn new(policy: Policy) -> Self {
        let versions =
            (0..PAGES).map(|page| Version { page, born: 0, died: ALIVE, original: page }).collect();
        let head: Vec<_> = (0..PAGES).collect();
        let blocks = head.chunks(BLOCK_PAGES).map(Vec::from).collect();
        Self { policy, versions, head, blocks, snapshots: BTreeSet::new(), next_snapshot: 0 }
    }

    pub(crate) fn write(&mut self, page: usize) {
        self.replace(page, self.versions.len());
    }

    pub(crate) fn snapshot(&mut self) -> usize {
        self.snapshots.insert(self.next_snapshot);
        self.next_snapshot += 1;
        self.next_snapshot - 1
    }

    pub(crate) fn delete(&mut self, snapshot: usize) {
        self.snapshots.remove(&snapshot);
    }

    /// Applies the policy. Returns the relative space afterwards, and the pages that were copied.
    pub(crate) fn collect(&mut self) -> (f64, usize) {
        let blocks = std::mem::take(&mut self.blocks).into_iter();
        self.blocks = blocks.filter(|block| self.needed(block).next().is_some()).collect();
        let copied = match self.policy {
            Policy::KeepBlocks | Policy::PunchHoles => 0,
            Policy::CopyForHead => self.copy_for_head(),
            Policy::Forward { begin, end } => {
                let moved = self.compact(begin, end);
                // The forwarding has 12 bytes per page, and the head's map is stored anew.
                moved.len() + (moved.len() + PAGES * usize::from(!moved.is_empty())) * 12 / 4096
            }
            Policy::RewriteMaps { begin, end } => {
                let moved = self.compact(begin, end);
                moved.len() + 3 * self.leaves_with(&moved)
            }
        };
        let needed = self.blocks.iter().flat_map(|block| self.needed(block));
        let distinct = needed.map(|it| self.versions[it].original).collect::<BTreeSet<_>>().len();
        let stored = if matches!(self.policy, Policy::PunchHoles) {
            distinct
        } else {
            self.blocks.len() * BLOCK_PAGES
        };
        (stored as f64 / distinct as f64, copied)
    }

    fn replace(&mut self, page: usize, original: usize) {
        self.versions[self.head[page]].died = self.next_snapshot;
        self.head[page] = self.versions.len();
        self.versions.push(Version { page, born: self.next_snapshot, died: ALIVE, original });
        match self.blocks.last_mut().filter(|block| block.len() < BLOCK_PAGES) {
            Some(block) => block.push(self.head[page]),
            None => self.blocks.push(vec![self.head[page]]),
        }
    }

    fn needed<'a>(&'a self, block: &'a [usize]) -> impl Iterator<Item = usize> + 'a {
        block.iter().copied().filter(|it| {
            let Version { born, died, .. } = self.versions[*it];
            died == ALIVE || self.snapshots.range(born..died).next().is_some()
        })
    }

    fn copy_for_head(&mut self) -> usize {
        let alive = |block: &Vec<usize>| {
            block
                .iter()
                .map(|it| self.versions[*it])
                .filter(|it| it.died == ALIVE)
                .collect::<Vec<_>>()
        };
        let mut blocks: Vec<_> =
            self.blocks.iter().map(alive).filter(|it| !it.is_empty()).collect();
        blocks.sort_by_key(Vec::len);
        let (mut stored, mut copied) = (blocks.len() * BLOCK_PAGES, 0);
        for block in blocks {
            if stored <= 2 * PAGES {
                break;
            }
            (stored, copied) = (stored + block.len() - BLOCK_PAGES, copied + block.len());
            block.iter().for_each(|it| self.replace(it.page, it.original));
        }
        copied
    }

    /// Copies the emptiest blocks, and returns their needed versions.
    fn compact(&mut self, begin: usize, end: usize) -> Vec<usize> {
        let mut blocks = std::mem::take(&mut self.blocks);
        blocks.sort_by_cached_key(|block| std::cmp::Reverse(self.needed(block).count()));
        let needed: usize = blocks.iter().map(|block| self.needed(block).count()).sum();
        let exceeds = |stored: usize, share| (stored - needed) * share > stored;
        let mut moved = Vec::new();
        if exceeds(blocks.len() * BLOCK_PAGES, begin) {
            while exceeds(blocks.len() * BLOCK_PAGES + moved.len(), end) {
                moved.extend(self.needed(&blocks.pop().unwrap_or_default()));
            }
        }
        // Versions of the same age stay together, in the order of the volume.
        moved.sort_by_key(|it| {
            (
                self.snapshots.range(self.versions[*it].born..).next().copied(),
                self.versions[*it].page,
            )
        });
        blocks.extend(moved.chunks(BLOCK_PAGES).map(Vec::from));
        self.blocks = blocks;
        moved
    }

    /// How many distinct leaves of the snapshots map one of these versions.
    fn leaves_with(&self, moved: &[usize]) -> usize {
        let first_snapshot = |it: &Version| {
            self.snapshots.range(it.born..).next().map(|first| (it.page / LEAF_PAGES, *first))
        };
        let needed = self.blocks.iter().flat_map(|block| self.needed(block));
        let leaves: BTreeSet<_> =
            needed.filter_map(|it| first_snapshot(&self.versions[it])).collect();
        let of = |it: &usize| {
            let Version { page, born, died, .. } = self.versions[*it];
            leaves.range((page / LEAF_PAGES, born)..(page / LEAF_PAGES, died))
        };
        moved.iter().flat_map(of).collect::<BTreeSet<_>>().len()
    }
}
