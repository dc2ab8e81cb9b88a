//! The processes and loop devices that have block devices open. They do not claim a device, so `O_EXCL` does not show them.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use torus_client::Failure;
use torus_host::loops::{self, Loop};
use torus_host::output;

use crate::ctl::commands::disk::devices;
use crate::system::cannot;

/// The workers of udev, which read a device for a moment after each change. Their name depends on the version.
const UDEV: [&str; 2] = ["systemd-udevd", "(udev-worker)"];

#[derive(Clone, Debug)]
pub(super) struct User {
    /// The number of the device that it has open.
    pub(super) number: String,
    pub(super) holder: Holder,
}

#[derive(Clone, Debug)]
pub(crate) enum Holder {
    Process { id: u32, name: String },
    Loop(PathBuf),
}

pub(super) fn all() -> Result<Vec<User>, Failure> {
    let (processes, loops) = (Path::new("/proc"), Path::new("/sys/block"));
    let mut users = of_processes(processes).map_err(cannot("read", processes))?;
    users.extend(of_loops(loops).map_err(cannot("read", loops))?);
    Ok(users)
}

/// Each open file is a link in `/proc/PID/fd` (proc_pid_fd(5)). It leads to the device also if the process is in a container.
fn of_processes(top: &Path) -> io::Result<Vec<User>> {
    let (mut users, mut hidden) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(top)? {
        let entry = entry?;
        let Ok(id) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        let files = match fs::read_dir(entry.path().join("fd")) {
            Ok(files) => files,
            Err(error) => {
                // After any other error, it has ended.
                hidden.extend((error.kind() == ErrorKind::PermissionDenied).then_some(id));
                continue;
            }
        };
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        let name = name.trim_end();
        if !UDEV.contains(&name) {
            let numbers = files.flatten().filter_map(|file| devices::number_at(&file.path()));
            let holder = Holder::Process { id, name: name.to_owned() };
            users.extend(numbers.map(|number| User { number, holder: holder.clone() }));
        }
    }
    if !hidden.is_empty() {
        output::print_error(&format!(
            "warning: cannot see what the processes {hidden:?} have open\n"
        ));
    }
    Ok(users)
}

fn of_loops(top: &Path) -> io::Result<Vec<User>> {
    let user = |Loop { device, file }| {
        // The file of a device may have been made anew since.
        let number = devices::number_at(Path::new(file.trim_end_matches(" (deleted)")))?;
        Some(User { number, holder: Holder::Loop(device) })
    };
    Ok(loops::attached(top)?.into_iter().filter_map(user).collect())
}
