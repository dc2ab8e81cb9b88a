//! Queries and changes volumes with `torusctl`.

use std::time::Duration;

use serde_json::Value;

use crate::Outcome;
use crate::cluster::{Cluster, rows};
use crate::wait::wait_until;

/// Time within which the peers free the space of unneeded blocks.
const SPACE_BOUND: Duration = Duration::from_secs(60);

impl Cluster {
    /// Runs `torusctl` with the words of a line.
    #[track_caller]
    pub fn ctl_line(&self, line: &str) -> Outcome {
        self.ctl(&line.split(' ').collect::<Vec<_>>())
    }

    /// Creates a volume that is full of one letter.
    #[track_caller]
    pub fn fill(&self, volume: &str, mebibytes: usize, letter: &str) {
        let file = self.folder().join("letters");
        std::fs::write(&file, letter.repeat(mebibytes << 20)).expect("the folder is writable");
        self.ctl(&["volume", "import", &file.to_string_lossy(), volume]).success();
    }

    /// Asserts that a volume or a snapshot is as [`fill`](Self::fill) has made it.
    #[track_caller]
    pub fn assert_filled(&self, source: &str, mebibytes: usize, letter: &str) {
        let content = self.ctl(&["volume", "export", source, "-"]).success().stdout;
        assert!(content == letter.repeat(mebibytes << 20), "{source} has other content");
    }

    /// The details of a volume as the cluster shows them.
    #[track_caller]
    pub fn info(&self, volume: &str) -> Value {
        self.ctl_json(&["volume", "info", volume])
    }

    /// The names of all volumes.
    #[track_caller]
    pub fn volumes(&self) -> Vec<String> {
        names(rows(self.ctl_json(&["volume", "list"]), "volumes"))
    }

    /// The names of the snapshots of a volume.
    #[track_caller]
    pub fn snapshots(&self, volume: &str) -> Vec<String> {
        names(rows(self.ctl_json(&["snapshot", "list", volume]), "snapshots"))
    }

    /// Takes consistent snapshots of one or more volumes.
    #[track_caller]
    pub fn snapshot(&self, names: &[&str]) {
        self.ctl(&[&["snapshot", "create"], names].concat()).success();
    }

    /// Number of block copies in the stores of all daemons.
    #[track_caller]
    pub fn copies_stored(&self) -> usize {
        let members = self.members();
        let list = |address| rows(self.ctl_json(&["peer", "blocks", address]), "blocks").len();
        members.split(',').map(list).sum()
    }

    /// Waits until the daemons have at most `copies` block copies.
    #[track_caller]
    pub fn wait_for_space(&self, copies: usize) {
        wait_until(&format!("the peers hold at most {copies} copies"), SPACE_BOUND, || {
            let stored = self.copies_stored();
            if stored <= copies { Ok(()) } else { Err(stored) }
        });
    }
}

fn names(rows: Vec<Value>) -> Vec<String> {
    rows.iter().filter_map(|row| row["name"].as_str().map(str::to_owned)).collect()
}
