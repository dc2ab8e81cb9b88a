//! The process of a client on this host. It stays the same when the client connects again.

use std::{fs, io};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClientProcess {
    id: u32,
    /// Clock ticks since the boot. The kernel reuses IDs.
    started: u64,
}

impl ClientProcess {
    pub(crate) fn find(id: u32) -> io::Result<Self> {
        let status = fs::read(format!("/proc/{id}/stat"))?;
        let started = start_time(&String::from_utf8_lossy(&status));
        Ok(Self { id, started: started.ok_or(io::ErrorKind::InvalidData)? })
    }

    /// All that may have been clients of an earlier server.
    pub(crate) fn older_than_this() -> io::Result<Vec<Self>> {
        let own = Self::find(std::process::id())?;
        let mut older = Vec::new();
        for entry in fs::read_dir("/proc")? {
            let Ok(id) = entry?.file_name().to_string_lossy().parse() else { continue };
            match Self::find(id) {
                Ok(process) => older.extend((process.started <= own.started).then_some(process)),
                Err(error) if is_gone(&error) => {}
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                Err(error) => return Err(error),
            }
        }
        Ok(older)
    }

    /// If in doubt, it still runs.
    pub(crate) fn has_ended(self) -> bool {
        Self::find(self.id).map_or_else(|error| is_gone(&error), |now| now != self)
    }
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH))
}

/// Field 22 of proc_pid_stat(5). Field 2 is a name in parentheses, which may contain anything.
fn start_time(status: &str) -> Option<u64> {
    status.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_name_does_not_shift_the_fields() {
        let status = "7 (a) 1 2) S 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23";
        assert_eq!(start_time(status), Some(22));
    }

    #[test]
    fn a_process_has_ended_when_its_id_is_free_or_reused() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let process = ClientProcess::find(child.id()).unwrap();
        assert!(!process.has_ended());
        assert!(ClientProcess { started: process.started - 1, ..process }.has_ended());
        child.wait().unwrap();
        assert!(process.has_ended());
    }
}
