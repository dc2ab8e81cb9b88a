//! Runs the rest of a command in a background process. The command returns when the device is attached.

use std::fs::File;
use std::io::{self, PipeWriter, Read, Write};
use std::path::Path;
use std::process::ExitCode;

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, dup2_stderr, dup2_stdin, dup2_stdout, fork, setsid};
use torus_client::Failure;
use torus_host::output;

/// The process after [`start`].
pub enum Process {
    /// The command, which is done.
    Command(ExitCode),
    /// The background process.
    Background(Ready),
}

/// Tells the command that the device is attached.
pub struct Ready(PipeWriter);

/// Starts the background process. The command waits for it, and prints the device. Until then, both
/// print errors to the same terminal, and Ctrl-C stops both.
pub fn start() -> Result<Process, Failure> {
    let (mut reader, writer) = io::pipe()?;
    // SAFETY: the process has a single thread until the runtime is started, so the child may do anything.
    match unsafe { fork() }? {
        ForkResult::Child => Ok(Process::Background(Ready(writer))),
        ForkResult::Parent { child } => {
            drop(writer);
            let mut device = String::new();
            reader.read_to_string(&mut device)?;
            if !device.is_empty() {
                output::print(&device)?;
                return Ok(Process::Command(ExitCode::SUCCESS));
            }
            // It has printed its error.
            let code = match waitpid(child, None)? {
                WaitStatus::Exited(_, code) => u8::try_from(code).unwrap_or(1),
                _ => 1,
            };
            Ok(Process::Command(ExitCode::from(code)))
        }
    }
}

impl Ready {
    /// Leaves the terminal. From now on the process logs to the kernel's log, which never waits for a disk.
    pub fn announce(mut self, device: &Path) -> Result<(), Failure> {
        setsid()?;
        std::env::set_current_dir("/")?;
        let log = File::options().write(true).open("/dev/kmsg")?;
        dup2_stdin(File::open("/dev/null")?)?;
        dup2_stdout(&log)?;
        dup2_stderr(&log)?;
        Ok(writeln!(self.0, "{}", device.display())?)
    }
}
