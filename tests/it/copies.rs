//! Schedules, backups, restores, mirrors and live imports. `tests/scripts/stores` has the faults of S3 and SSH servers.

mod backups;
mod defaults;
mod imports;
mod mirrors;
mod names;
mod offline;
mod refusals;
mod repairs;
mod restores;
mod schedules;
mod sectors;
mod stores;
mod together;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde_json::Value;
use tempfile::TempDir;
use torus_tests::{Cluster, ClusterOptions, NbdClient, Random, wait_until};

use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(120);
const SIZE: &str = "600MiB";
/// Where volumes have data: at both ends, and across the border of two segments.
const REGIONS: [u64; 3] = [0, 254 << 20, 596 << 20];
const REGION: u32 = 4 << 20;
const DATA: u64 = 3 * REGION as u64;

/// What the regions of a volume must contain.
#[derive(Clone)]
struct Model([Vec<u8>; 3]);

fn noise(random: &mut Random, length: u64) -> Vec<u8> {
    (0..length / 8).flat_map(|_| random.draw().to_le_bytes()).collect()
}

impl Model {
    fn write(client: &mut NbdClient, random: &mut Random) -> Self {
        Self(REGIONS.map(|start| {
            let data = noise(random, REGION.into());
            client.write_through(start, &data).unwrap();
            data
        }))
    }

    /// Each change trims a page, or writes a page or a part of one.
    fn change(&mut self, client: &mut NbdClient, random: &mut Random, count: usize) {
        for change in 0..count {
            let at = random.within(0..u64::from(REGION) / 4096) * 4096;
            let (offset, mut data) = (REGIONS[change % 3] + at, vec![0; 4096]);
            if change % 5 == 4 {
                client.trim(offset, 4096).unwrap();
            } else {
                data = noise(random, if change % 5 == 3 { 512 } else { 4096 });
                client.write(offset, &data).unwrap();
            }
            self.0[change % 3][usize::try_from(at).unwrap()..][..data.len()].copy_from_slice(&data);
        }
        client.flush().unwrap();
    }

    #[track_caller]
    fn check(&self, client: &mut NbdClient) {
        for (start, data) in REGIONS.iter().zip(&self.0) {
            assert!(
                client.read(*start, REGION).unwrap() == *data,
                "other content from byte {start} on"
            );
        }
        assert!(client.read(REGION.into(), REGION).unwrap().iter().all(|byte| *byte == 0));
    }

    /// With a new client, which has nothing cached.
    #[track_caller]
    fn check_in(&self, cluster: &mut Cluster, source: &str) {
        let server = cluster.serve_all(&[source, KEY]);
        self.check(&mut server.connect().unwrap());
        server.stop();
    }
}

/// The key of encrypted volumes.
const KEY: &str = "--key-command=uname";

fn options(daemons: usize) -> ClusterOptions {
    ClusterOptions {
        daemons,
        replication: daemons.min(2),
        size: "256MiB",
        ..ClusterOptions::default()
    }
}

/// A folder that outlives clusters.
pub(crate) struct Nas(TempDir);

impl Nas {
    pub(crate) fn new() -> Self {
        let nas = Self(tempfile::tempdir().unwrap());
        fs::create_dir(nas.path()).unwrap();
        nas
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("nas")
    }

    /// The command that adds it.
    pub(crate) fn add(&self) -> String {
        format!("backup store add file://{}", self.path().display())
    }

    fn cluster(&self, daemons: usize) -> Cluster {
        let cluster = Cluster::start(&options(daemons));
        json(&cluster, &self.add());
        cluster
    }

    /// Swaps the folder and its mount point in one step. A write that is under way may land in the mount point, and stays there.
    pub(crate) fn set_mounted(&self, is_mounted: bool) {
        let (here, hidden) = (self.path(), self.0.path().join("hidden"));
        fs::create_dir_all(&hidden).unwrap();
        renameat2(AT_FDCWD, &here, AT_FDCWD, &hidden, RenameFlags::RENAME_EXCHANGE).unwrap();
        assert_eq!(here.join("index/torus-store").exists(), is_mounted);
    }

    /// The objects with data and their sizes, the largest last.
    pub(crate) fn objects(&self) -> Vec<(u64, PathBuf)> {
        fn below(path: &Path) -> Vec<(u64, PathBuf)> {
            match fs::read_dir(path) {
                Ok(entries) => entries.flatten().flat_map(|entry| below(&entry.path())).collect(),
                Err(_) => {
                    path.metadata().map(|it| (it.len(), path.to_owned())).into_iter().collect()
                }
            }
        }
        let mut objects = below(&self.path().join("data"));
        objects.sort();
        objects
    }

    fn bytes(&self) -> u64 {
        self.objects().iter().map(|(size, _)| size).sum()
    }
}

/// Runs a command that must succeed.
#[track_caller]
fn json(cluster: &Cluster, line: &str) -> Value {
    let words: Vec<_> = ["--json"].into_iter().chain(line.split(' ')).collect();
    serde_json::from_str(&cluster.ctl_within(BOUND, &words).success().stdout).unwrap()
}

#[track_caller]
fn refused(cluster: &Cluster, line: &str, part: &str) {
    assert_refused(&cluster.ctl_within(BOUND, &line.split(' ').collect::<Vec<_>>()), FAILURE, part);
}

#[track_caller]
fn wait_for(cluster: &Cluster, line: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    wait_until(&format!("'{line}' is as expected"), BOUND, || {
        let now = json(cluster, line);
        if is_so(&now) { Ok(now) } else { Err(now) }
    })
}

#[track_caller]
fn wait_for_text(cluster: &Cluster, line: &str, part: &str) {
    wait_for(cluster, line, |it| it.to_string().contains(part));
}

/// Creates the volume `db` with data, and closes it.
fn create_db(cluster: &mut Cluster, random: &mut Random) -> Model {
    cluster.create_volume("db", SIZE);
    let server = cluster.serve("db");
    let model = Model::write(&mut server.connect().unwrap(), random);
    server.stop();
    model
}

/// Returns the name of the backup, and the bytes that it has sent.
#[track_caller]
fn back_up(cluster: &Cluster) -> (String, u64) {
    let made = &json(cluster, "backup create db")["backups"][0];
    (made["name"].as_str().unwrap().to_owned(), made["sent"].as_u64().unwrap())
}

fn manifests(nas: &Nas) -> Vec<PathBuf> {
    let below =
        |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
    let all = below(nas.path().join("index")).flat_map(below);
    all.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("backup-")).collect()
}
