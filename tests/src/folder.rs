//! The temporary folder of a test.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use tempfile::TempDir;

use crate::process::run;
use crate::tools::tool;

/// How many of the last lines of each log a failed test shows.
const LOG_LINES: usize = 60;

/// It is deleted when it is dropped. If the test has failed, it first shows the ends of its `*.log` files.
#[derive(Debug)]
pub struct Folder(TempDir);

impl Folder {
    pub fn create() -> Self {
        Self(TempDir::with_prefix("torus-").expect("a temporary folder"))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Leaves it in place when it is dropped.
    pub fn keep(&mut self) {
        self.0.disable_cleanup(true);
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let files = fs::read_dir(self.path()).expect("our own folder");
        let mut logs: Vec<_> = files.filter_map(|file| Some(file.ok()?.path())).collect();
        logs.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        logs.sort();
        for path in logs {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<_> = text.lines().collect();
            let from = lines.len().saturating_sub(LOG_LINES);
            let file = path.file_name().unwrap_or_default().display();
            eprintln!("---- {file}, from line {}\n{}", from + 1, lines[from..].join("\n"));
        }
    }
}

/// Copies a folder with everything in it, and keeps holes.
#[track_caller]
pub fn copy_dir(from: &Path, to: &Path) {
    run(&tool("cp"), [Path::new("-a"), from, to], Duration::from_secs(60)).success();
}
