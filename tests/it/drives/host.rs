//! A disposable host for `torusctl disk`. It sees only the loop devices of its test.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Folder, Outcome, Process, binary, run, tool, wait_until};

use crate::root;

pub(super) const BOUND: Duration = Duration::from_secs(180);
/// Just enough for `disk add`.
const DRIVE_SIZE: u64 = 1100 << 20;

pub(super) struct Host {
    /// All programs and mounts of the host end with it.
    namespaces: Process,
    folder: Folder,
}

/// A loop device. The kernel detaches it when its last user has closed it, so a killed test leaves none behind.
pub(super) struct Drive {
    name: String,
    pub(super) image: PathBuf,
    _open: File,
}

impl Host {
    /// Its `torusd.service` is the only peer of a cluster with one copy.
    #[track_caller]
    pub(super) fn boot() -> Self {
        let folder = Folder::create();
        let mut unshare = Command::new(tool("unshare"));
        unshare.args(["--mount", "--net", "--pid", "--kill-child", "--mount-proc"]);
        unshare.arg(root().join("tests/it/drives/boot")).arg(folder.path());
        let namespaces = Process::start("unshare", &mut unshare, &folder.path().join("boot.log"));
        wait_until("the host has booted", BOUND, || {
            Some(()).filter(|()| namespaces.log().contains("booted")).ok_or(namespaces.log())
        });
        let host = Self { namespaces, folder };
        host.sh(
            r#"printf '%s\n' 'data-dir = "/var/lib/torus"' 'size = "128MiB"' 'no-http = true' \
                       'peer-address = "127.0.0.1:40000"' >/etc/torus/torusd.toml
                   systemctl enable torusd; systemctl start torusd
                   torusctl init --unattended --replication 1"#,
        );
        host
    }

    /// Runs a script in the folder of the test.
    #[track_caller]
    pub(super) fn try_sh(&self, script: &str) -> Outcome {
        let (folder, programs) = (self.folder.path().display(), binary("torusctl"));
        let script = format!(
            "cd '{folder}'; export PATH='{folder}/bin':'{}':$PATH:/usr/sbin:/sbin\n{script}",
            programs.parent().unwrap().display()
        );
        let namespaces = format!("/proc/{}/ns", self.namespaces.id());
        let options = [("mount", "mnt"), ("net", "net"), ("pid", "pid_for_children")];
        let options = options.map(|(option, file)| format!("--{option}={namespaces}/{file}"));
        let shell = ["bash", "-eo", "pipefail", "-c", &script].map(str::to_owned);
        run(&tool("nsenter"), options.into_iter().chain(shell), BOUND)
    }

    /// Returns what a script prints that must succeed.
    #[track_caller]
    pub(super) fn sh(&self, script: &str) -> String {
        self.try_sh(script).success().stdout.trim().to_owned()
    }

    /// Waits until a script succeeds.
    #[track_caller]
    pub(super) fn wait_for(&self, script: &str) {
        wait_until(script, BOUND, || match self.try_sh(script) {
            Outcome { code: 0, .. } => Ok(()),
            outcome => Err(outcome),
        });
    }

    /// A new, blank drive.
    #[track_caller]
    pub(super) fn drive(&self, name: &str) -> Drive {
        let image = self.folder.path().join(format!("{name}.img"));
        File::create_new(&image).unwrap().set_len(DRIVE_SIZE).unwrap();
        self.attach(&image)
    }

    /// A drive with what another has at this moment, as after a power cut.
    #[track_caller]
    pub(super) fn copy(&self, drive: &Drive, name: &str) -> Drive {
        self.sh(&format!("cp --sparse=always '{}' {name}.img", drive.image.display()));
        self.attach(&self.folder.path().join(format!("{name}.img")))
    }

    #[track_caller]
    pub(super) fn attach(&self, image: &Path) -> Drive {
        let options = ["--find", "--show", "--partscan"].map(Path::new);
        let path =
            run(&tool("losetup"), options.into_iter().chain([image]), BOUND).success().stdout;
        let (path, open) = (path.trim(), File::open(path.trim()).unwrap());
        run(&tool("losetup"), ["--detach", path], BOUND).success();
        let name = path.strip_prefix("/dev/").unwrap().to_owned();
        self.make_node(&name);
        Drive { name, image: image.to_owned(), _open: open }
    }

    /// Gives a drive two partitions, and returns their paths. The second is too small for `disk add`.
    #[track_caller]
    pub(super) fn partition(&self, drive: &Drive) -> [String; 2] {
        self.sh(&format!(
            r"printf ',1G\n,\n' | sfdisk --quiet --no-tell-kernel {drive}; partx --update {drive}"
        ));
        [1, 2].map(|number| {
            self.make_node(&format!("{}p{number}", drive.name));
            format!("{drive}p{number}")
        })
    }

    #[track_caller]
    fn make_node(&self, name: &str) {
        self.sh(&format!(
            "rm -f /dev/{name}; mknod /dev/{name} b $(tr : ' ' </sys/class/block/{name}/dev)"
        ));
    }

    /// The record of a drive in one of the lists of `disk list`, or null.
    #[track_caller]
    pub(super) fn listed(&self, list: &str, drive: &impl fmt::Display) -> Value {
        let all: Value = serde_json::from_str(&self.sh("torusctl disk list --json")).unwrap();
        let mut records = all[list].as_array().unwrap().iter();
        records.find(|record| record["device"] == drive.to_string()).cloned().unwrap_or_default()
    }
}

impl Drive {
    /// The sectors that were written to it and discarded (the kernel's Documentation/block/stat.rst).
    pub(super) fn changes(&self) -> [u64; 2] {
        File::open(self.to_string()).unwrap().sync_all().unwrap();
        let counters = fs::read_to_string(format!("/sys/block/{}/stat", self.name)).unwrap();
        [6, 13].map(|at| counters.split_whitespace().nth(at).unwrap().parse().unwrap())
    }
}

impl fmt::Display for Drive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/dev/{}", self.name)
    }
}
