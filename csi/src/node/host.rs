//! Lets processes outlive the container of the driver.
//!
//! A runtime ends a container by killing its control group, and the kernel kills a namespace of PIDs with its first process. So the
//! container shares the PIDs of the host, and these processes begin in a control group of their own (cgroups(7)).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::process::Command;
use torus_client::Failure;

/// The chart mounts that of the host here. A runtime would show only the group of the container.
const HIERARCHIES: &str = "/sys/fs/cgroup";
const GROUP: &str = "torus-csi";
/// Ten times the default share of the processors, in versions 2 and 1 of control groups. Pods wait for their disks in any case.
const WEIGHTS: [(&str, &str); 2] = [("cpu.weight", "1000"), ("cpu.shares", "10240")];

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Fails at once if it cannot work.
pub(super) fn enable() -> Result<(), Failure> {
    if std::process::id() == 1 {
        return Err(Failure::usage("--outlive needs the PIDs of the host: set hostPID in the pod"));
    }
    IS_ENABLED.store(true, Ordering::Relaxed);
    outlive(&mut Command::new("true"))
}

/// Makes a command begin outside of the container, if that is enabled.
pub(super) fn outlive(command: &mut Command) -> Result<(), Failure> {
    if !IS_ENABLED.load(Ordering::Relaxed) {
        return Ok(());
    }
    // Each time, as systemd may remove a group that is empty.
    let groups = hierarchies()
        .and_then(|all| all.iter().map(|it| create_group(it)).collect::<io::Result<Vec<_>>>());
    let groups = groups.map_err(|error| {
        Failure::failed(format!("cannot create the control group {GROUP} on the host: {error}"))
            .with_hint("set node.disksOutliveDriver=false in the chart")
    })?;
    // SAFETY: between fork and exec, this only calls write(2). The PID 0 stands for the writer.
    unsafe { command.pre_exec(move || groups.iter().try_for_each(|mut it| it.write_all(b"0"))) };
    Ok(())
}

/// Version 2 has one. Version 1 has a folder for each controller, and links to these.
fn hierarchies() -> io::Result<Vec<PathBuf>> {
    let root = PathBuf::from(HIERARCHIES);
    if root.join("cgroup.procs").exists() {
        return Ok(vec![root]);
    }
    let all = fs::read_dir(root)?.flatten().map(|entry| entry.path());
    let all: Vec<_> =
        all.filter(|it| !it.is_symlink() && it.join("cgroup.procs").exists()).collect();
    if all.is_empty() { Err(io::Error::other("it has no control groups")) } else { Ok(all) }
}

/// Returns the file by which a process joins it.
fn create_group(hierarchy: &Path) -> io::Result<File> {
    let group = hierarchy.join(GROUP);
    if !group.exists() {
        fs::create_dir(&group)?;
        for (file, weight) in WEIGHTS.into_iter().filter(|(file, _)| group.join(file).exists()) {
            fs::write(group.join(file), weight)?;
        }
    }
    // In version 1, a new cpuset is empty and takes no process (cpuset(7)).
    for file in ["cpuset.cpus", "cpuset.mems"]
        .into_iter()
        .filter(|it| hierarchy.join(it).exists() && group.join(it).exists())
    {
        fs::write(group.join(file), fs::read(hierarchy.join(file))?)?;
    }
    File::options().write(true).open(group.join("cgroup.procs"))
}
