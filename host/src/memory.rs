//! How much memory this process may use: that of the host, or less if a control group limits it.
//!
//! The limit of each parent applies too. A container may see its own group as the topmost one.
//!
//! Sources: Linux, `Documentation/admin-guide/cgroup-v2.rst` ("Memory Interface Files"),
//! `Documentation/admin-guide/cgroup-v1/memory.rst`.

use std::fs;
use std::path::{Path, PathBuf};

use sysinfo::System;

use crate::mounts::{self, Mount};

/// Memory in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Memory {
    total: u64,
    /// Free, or used for files that can be read again.
    available: u64,
}

impl Memory {
    /// Whether the kernel will soon have to take memory from processes.
    fn is_short(self) -> bool {
        self.available < self.total / 8
    }
}

/// The names of the files of a control group.
#[derive(Clone, Copy, Debug)]
struct Files {
    /// More memory is refused, or given only after a wait.
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` with the page cache, of this group and those below it.
    cached: [&'static str; 2],
}

const VERSION_1: Files = Files {
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    cached: ["total_active_file", "total_inactive_file"],
};
const VERSION_2: Files = Files {
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    cached: ["active_file", "inactive_file"],
};

/// The host and the control groups of this process.
pub struct MemoryProbe {
    host: System,
    /// This process is in all of them.
    groups: Vec<(PathBuf, Files)>,
}

impl MemoryProbe {
    #[expect(clippy::expect_used, reason = "sysinfo fails only on systems that it does not know")]
    pub fn of_this_process() -> Self {
        let cgroup = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let groups = groups(&cgroup, &mounts::read().unwrap_or_default());
        Self { host: System::new().expect("sysinfo knows Linux"), groups }
    }

    /// The memory of the host, and of each group that has a limit.
    fn all(&mut self) -> impl Iterator<Item = Memory> {
        self.host.refresh_memory();
        let (total, available) = (self.host.total_memory(), self.host.available_memory());
        let limited =
            self.groups.iter().filter_map(move |(group, files)| limit(group, files, total));
        std::iter::once(Memory { total, available }).chain(limited)
    }

    /// The most that this process may use, in bytes.
    pub fn total(&mut self) -> u64 {
        self.all().map(|memory| memory.total).min().unwrap_or(0)
    }

    /// Whether the host or a group is short of memory.
    pub fn is_short(&mut self) -> bool {
        self.all().any(Memory::is_short)
    }
}

/// The control groups of a process, according to its file `cgroup` in `/proc`.
fn groups(cgroup: &str, mounts: &[Mount]) -> Vec<(PathBuf, Files)> {
    let mut groups = Vec::new();
    for line in cgroup.lines() {
        // The number of the hierarchy, its controllers, and the path of the group.
        let mut fields = line.splitn(3, ':');
        let (_, Some(controllers), Some(path)) = (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let is_version_2 = controllers.is_empty();
        if !is_version_2 && !controllers.split(',').any(|it| it == "memory") {
            continue;
        }
        let mount = mounts.iter().find(|mount| match &*mount.kind {
            "cgroup2" => is_version_2,
            "cgroup" => !is_version_2 && mount.options.split(',').any(|option| option == "memory"),
            _ => false,
        });
        let Some(Mount { root, point: mount, .. }) = mount else { continue };
        // A container may see only the part of the hierarchy below `root`.
        let inside = Path::new(path).strip_prefix(root).unwrap_or(Path::new(""));
        let files = if is_version_2 { VERSION_2 } else { VERSION_1 };
        let own = mount.join(inside);
        let all = own.ancestors().take_while(|group| group.starts_with(mount));
        groups.extend(all.map(|group| (group.to_owned(), files)));
    }
    groups
}

/// The memory of a group that has a limit below `host` bytes.
fn limit(group: &Path, files: &Files, host: u64) -> Option<Memory> {
    // Without a limit this is `max`, or with version 1 a huge number.
    let read = |name: &str| fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
    let total = files.limits.iter().filter_map(|name| read(name)).min()?;
    if total >= host {
        return None;
    }
    let free = total.saturating_sub(read(files.usage)?);
    let memory = Memory { total, available: free };
    if !memory.is_short() {
        return Some(memory);
    }
    let stat = fs::read_to_string(group.join("memory.stat")).ok()?;
    let cached = stat.lines().filter_map(|line| {
        let (name, bytes) = line.split_once(' ')?;
        if files.cached.contains(&name) { bytes.parse::<u64>().ok() } else { None }
    });
    Some(Memory { total, available: free + cached.sum::<u64>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(cgroup: &str, mountinfo: &str, expected: &[&str]) {
        let found = groups(cgroup, &mounts::parse(mountinfo.as_bytes()));
        let found: Vec<_> = found.iter().map(|(path, _)| path.as_path()).collect();
        assert_eq!(found, expected.iter().map(Path::new).collect::<Vec<_>>());
    }

    #[test]
    fn a_process_is_in_all_parents_of_its_group() {
        check(
            "0::/system.slice/torusblk.service\n",
            "35 24 0:30 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n",
            &[
                "/sys/fs/cgroup/system.slice/torusblk.service",
                "/sys/fs/cgroup/system.slice",
                "/sys/fs/cgroup",
            ],
        );
    }

    #[test]
    fn both_versions_can_be_mounted() {
        check(
            "5:cpu,cpuacct:/a\n4:memory:/b\n0::/c\n",
            "39 36 0:34 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
             40 36 0:36 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
             46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n",
            &[
                "/sys/fs/cgroup/memory/b",
                "/sys/fs/cgroup/memory",
                "/sys/fs/cgroup/unified/c",
                "/sys/fs/cgroup/unified",
            ],
        );
    }

    #[test]
    fn a_container_sees_its_own_group_as_the_topmost_one() {
        let mount = "9 8 0:30 /docker/1f /sys/fs/cgroup ro - cgroup2 cgroup rw\n";
        check("0::/docker/1f\n", mount, &["/sys/fs/cgroup"]);
        check("0::/docker/1f/x\n", mount, &["/sys/fs/cgroup/x", "/sys/fs/cgroup"]);
        check("0::/\n", "9 8 0:30 / /sys/fs/cgroup ro - cgroup2 cgroup rw\n", &["/sys/fs/cgroup"]);
    }

    #[test]
    fn the_lower_limit_of_a_group_counts() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
        let memory = || {
            let memory = limit(folder.path(), &VERSION_2, 10_000);
            memory.map(|memory| (memory.total, memory.available, memory.is_short()))
        };
        assert_eq!(memory(), None, "there is no such controller");
        write("memory.current", "700\n");
        write("memory.max", "max\n");
        write("memory.high", "max\n");
        assert_eq!(memory(), None);
        write("memory.high", "1000\n");
        assert_eq!(memory(), Some((1000, 300, false)));
        write("memory.max", "800\n");
        write("memory.current", "790\n");
        write("memory.stat", "anon 500\nfile 280\ninactive_file 40\nactive_file 30\n");
        assert_eq!(memory(), Some((800, 80, true)));
        write("memory.stat", "inactive_file 200\nactive_file 30\n");
        assert_eq!(memory(), Some((800, 240, false)));
    }
}
