//! Makes the system calls of a running program fail or wait.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::{Process, tool, wait_until};

const BOUND: Duration = Duration::from_secs(60);

/// Injects `what`, in the syntax of strace, into the calls `of` one file or of all, until the result is dropped.
#[track_caller]
pub fn inject_into(pid: u32, logs: &Path, of: Option<&Path>, what: &str) -> Process {
    let pid = pid.to_string();
    let mut strace = Command::new(tool("strace"));
    let calls = what.split_once(':').map_or(what, |(calls, _)| calls);
    let (trace, inject) = (format!("trace={calls}"), format!("inject={what}"));
    strace.args(["-f", "-p", &pid, "-e", &trace, "-e", &inject, "-o"]);
    strace.arg(logs.join("inject.trace"));
    if let Some(file) = of {
        strace.arg("-P").arg(file);
    }
    let process = Process::start("strace", &mut strace, &logs.join("strace.log"));
    wait_until("the daemon is traced", BOUND, || {
        let log = process.log();
        if log.contains("attached") { Ok(()) } else { Err(log) }
    });
    process
}
