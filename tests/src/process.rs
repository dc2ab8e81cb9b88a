//! Runs processes under test with their output in a file and a time limit, and never leaves them
//! running.

use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{LazyLock, mpsc};
use std::thread;
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait::wait_until;

/// What Rust's panic handler prints. A program may survive a panic, but the test fails.
const PANIC: &str = "panicked at";

/// A running program, its output in a log.
///
/// Must be started on the test's thread: the kernel kills the process when the thread that started
/// it ends, so that a killed test leaves nothing running.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    /// Where its output begins in the log. That of earlier processes comes first.
    log_start: u64,
    /// The log, which is searched for panics at the end, even if its folder is gone. `None`: they are expected.
    checked_log: Option<File>,
}

/// The result of a program that has ended.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code, or 128 plus the signal that killed it.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Process {
    /// Starts `command` and appends its output to `log`.
    #[track_caller]
    pub fn start(name: &str, command: &mut Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).expect("a log to write to");
        let log_start = file.metadata().expect("our own log").len();
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a second handle"))
            .stderr(file);
        let child = prepare(command).spawn();
        let child = child.unwrap_or_else(|err| panic!("cannot start {command:?}: {err}"));
        let checked_log = Some(File::open(log).expect("our own log"));
        Self { name: name.to_owned(), child, log: log.to_owned(), log_start, checked_log }
    }

    /// A panic of this process does not fail the test.
    pub fn expect_panics(&mut self) {
        self.checked_log = None;
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Its output so far.
    pub fn log(&self) -> String {
        let read = |mut log: File| {
            log.seek(SeekFrom::Start(self.log_start))?;
            io::read_to_string(log)
        };
        File::open(&self.log).and_then(read).unwrap_or_default()
    }

    /// Its exit status, if it has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("our own child")
    }

    /// Kills it with `kill -9` and waits for its end.
    pub fn kill9(&mut self) {
        self.child.kill().expect("our own child");
        self.child.wait().expect("our own child");
    }

    /// Stops it with SIGSTOP, like a machine that hangs.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Resumes it after a pause.
    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Sends SIGHUP, like `systemctl reload`.
    pub fn hang_up(&self) {
        self.signal(Signal::SIGHUP);
    }

    /// Sends SIGINT, like Ctrl-C.
    pub fn interrupt(&self) {
        self.signal(Signal::SIGINT);
    }

    /// Sends SIGTERM and waits for its end. Returns its exit code.
    #[track_caller]
    pub fn stop(&mut self, bound: Duration) -> i32 {
        self.signal(Signal::SIGTERM);
        self.wait(bound)
    }

    /// Waits for its end. Returns its exit code.
    #[track_caller]
    pub fn wait(&mut self, bound: Duration) -> i32 {
        let what = format!("{} ends", self.name);
        let status = wait_until(&what, bound, || {
            self.ended().ok_or_else(|| format!("running\n{}", self.log()))
        });
        code(status)
    }

    /// Bytes that it has read from files and sockets by system calls.
    pub fn bytes_read(&self) -> u64 {
        let counters = fs::read_to_string(format!("/proc/{}/io", self.id())).unwrap_or_default();
        let line = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
        line.and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    fn signal(&self, signal: Signal) {
        kill(pid(self.id()), signal).expect("our own child");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.kill9();
        }
        if let Some(log) = self.checked_log.as_mut().filter(|_| !thread::panicking()) {
            let mut output = Vec::new();
            log.read_to_end(&mut output).expect("our own log");
            assert_no_panic(&self.name, &String::from_utf8_lossy(&output));
        }
    }
}

impl Outcome {
    /// Returns itself; panics unless the exit code is 0.
    #[track_caller]
    pub fn success(self) -> Self {
        assert_eq!(self.code, 0, "{self}");
        self
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, stdout, stderr } = self;
        write!(f, "exit code {code}\n{stdout}{stderr}")
    }
}

/// Runs a program until it ends; fails after `bound`.
#[track_caller]
pub fn run<A: AsRef<OsStr>>(
    program: &Path,
    arguments: impl IntoIterator<Item = A>,
    bound: Duration,
) -> Outcome {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = prepare(&mut command).spawn();
    let child = child.unwrap_or_else(|err| panic!("cannot start {command:?}: {err}"));
    let id = child.id();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = receiver.recv_timeout(bound) else {
        kill(pid(id), Signal::SIGKILL).expect("our own child");
        panic!("{command:?} did not end within {bound:?}");
    };
    let output = output.expect("our own child");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_no_panic(&program.display().to_string(), &stderr);
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    Outcome { code: code(output.status), stdout, stderr }
}

#[track_caller]
fn assert_no_panic(name: &str, output: &str) {
    let from_panic = output.lines().skip_while(|line| !line.contains(PANIC));
    let lines: Vec<_> = from_panic.take(40).collect();
    assert!(lines.is_empty(), "{name} has panicked:\n{}", lines.join("\n"));
}

fn code(status: ExitStatus) -> i32 {
    status.code().or(status.signal().map(|signal| 128 + signal)).expect("an ended process")
}

/// Where the programs of this process find their credentials. The kernel cannot delete a folder when a
/// process ends, so the next one does.
pub fn config_home() -> &'static Path {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| {
        let (parent, prefix) = (std::env::temp_dir(), "torus-config-");
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let owner = name.to_str().and_then(|name| name.strip_prefix(prefix));
            if owner.is_some_and(|id| !Path::new("/proc").join(id).exists()) {
                // Another test may delete it at the same time.
                drop(fs::remove_dir_all(entry.path()));
            }
        }
        parent.join(format!("{prefix}{}", std::process::id()))
    });
    &FOLDER
}

fn pid(id: u32) -> Pid {
    Pid::from_raw(i32::try_from(id).expect("a process id"))
}

/// Lets a program end with its parent, and use the credentials of all clusters of this test.
fn prepare(command: &mut Command) -> &mut Command {
    command.env("XDG_CONFIG_HOME", config_home()).env_remove("SUDO_USER");
    // SAFETY: between fork and exec only prctl is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(|| prctl::set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from));
    }
    command
}
