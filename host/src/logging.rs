//! Logging to standard error, one line per event, filtered by `--log` or `TORUS_LOG`.

mod repeats;

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

use self::repeats::Lines;
use crate::output;

/// Lines that wait for the log. Further ones are lost.
const WAITING: usize = 1000;
/// How long to wait for the log at the end.
const FINISH: Duration = Duration::from_secs(1);

/// The modules of version 0.1 that have moved to other crates, with their old and new paths.
const MOVED: [(&str, &str); 12] = [
    ("torus_cli::blk", "torus_frontend"),
    ("torus_cli::credentials", "torus_client::credentials"),
    ("torus_cli::csi", "torus_csi"),
    ("torus_cli::daemon", "torus_daemon"),
    ("torus_cli::exports", "torus_device"),
    ("torus_cli::exports", "torus_frontend::export"),
    ("torus_cli::exports::lasting", "torus_device::reopening"),
    ("torus_cli::heap", "torus_host::heap"),
    ("torus_cli::interrupt", "torus_host::interrupt"),
    ("torus_cli::logging", "torus_host::logging"),
    ("torus_cli::open_files", "torus_host::open_files"),
    ("torus_cli::output", "torus_host::output"),
];

/// Whether the filter lets anything through, or says that nothing should be. A misspelt level is valid too:
/// it is taken for the name of a module, and nothing would ever be logged.
fn names_a_level(filter: &str) -> bool {
    filter.split(',').map(str::trim).any(|part| {
        let is_level = !part.is_empty() && part.parse::<LevelFilter>().is_ok();
        is_level || part.contains('=') || part.starts_with("torus_") || part.starts_with("openraft")
    })
}

/// Starts logging. `filter` is a level or a list like `info,torus_volume=debug`.
pub fn start(filter: &str, format: LogFormat) -> Result<(), InvalidFilter> {
    let mut filter = filter.to_owned();
    if !names_a_level(&filter) {
        output::print_error(&format!(
            "the log filter {filter:?} names no level, so info is logged too; write a level like info, or a \
             list like info,torus_raft=debug\n"
        ));
        filter = format!("info,{filter}").trim_end_matches([',', ' ']).to_owned();
    }
    let first = parse(&filter)?;
    let (filter, handle) = reload::Layer::new(effective(first.clone()));
    FILTER.get_or_init(|| (first, handle));
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(|| Output)
        .with_ansi(false)
        .event_format(Lines::new(format))
        // Otherwise it panics if standard error is closed, as by `torusd 2>&1 | head`.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(filter).with(layer).init();
    Ok(())
}

/// The form of a line of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// The filter of the start, and how to replace it.
static FILTER: OnceLock<(Targets, reload::Handle<Targets, Registry>)> = OnceLock::new();

/// A log filter cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid log filter {filter:?} ({why}); write a level like info, or a list like info,torus_raft=debug"
)]
pub struct InvalidFilter {
    filter: String,
    why: String,
}

/// Parses a level, or a list like `info,torus_volume=debug`.
pub fn parse(filter: &str) -> Result<Targets, InvalidFilter> {
    let why = match filter.parse::<Targets>() {
        Ok(targets) if names_a_level(filter) => return Ok(targets),
        Ok(_) => "it names no level".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(InvalidFilter { filter: filter.to_owned(), why })
}

/// What a filter of the user means.
fn effective(filter: Targets) -> Targets {
    // rustls warns of each failed handshake, which any stranger can cause. The last level of a target counts.
    let filter = filter.clone().with_target("rustls", LevelFilter::OFF).with_targets(filter);
    without_heartbeats(with_moved_modules(filter))
}

/// A filter that was written for version 0.1 still selects the same lines.
fn with_moved_modules(filter: Targets) -> Targets {
    let mut moved = Vec::new();
    for (target, level) in &filter {
        for (old, new) in MOVED {
            match target.strip_prefix(old) {
                Some(rest) => moved.push((format!("{new}{rest}"), level)),
                None if target.starts_with("torus_cli") && old.starts_with(target) => {
                    moved.push((new.to_owned(), level))
                }
                None => {}
            }
        }
    }
    // For the same target, the last level counts: that of the most specific part of the filter.
    filter.clone().with_targets(moved.into_iter().rev()).with_targets(filter)
}

/// openraft warns when a learner is spared a heartbeat. Only a filter that names openraft shows that.
fn without_heartbeats(filter: Targets) -> Targets {
    const TARGET: &str = "openraft::core::heartbeat";
    let is_named = filter.iter().any(|(target, _)| target.starts_with("openraft"));
    match !is_named && filter.would_enable(TARGET, &tracing::Level::WARN) {
        true => filter.with_target(TARGET, LevelFilter::ERROR),
        false => filter,
    }
}

/// Uses another filter from now on. An empty one stands for that of the start.
pub fn change(filter: &str) {
    let Some((first, handle)) = FILTER.get() else { return };
    let new = if filter.is_empty() { Ok(first.clone()) } else { parse(filter) };
    match new.map(|new| (new.to_string(), handle.reload(effective(new)))) {
        Ok((filter, Ok(()))) => tracing::info!(filter, "changed the log filter"),
        Ok((_, Err(error))) => tracing::warn!(%error, "cannot change the log filter"),
        Err(error) => tracing::warn!(%error, "cannot change the log filter"),
    }
}

/// From now on SIGUSR1 switches debug lines on, and SIGUSR2 off. Must be called on a tokio runtime.
pub fn follow_signals() -> io::Result<()> {
    for (kind, filter) in [
        (SignalKind::user_defined1(), "warn,openraft=error,torus=debug"),
        (SignalKind::user_defined2(), ""),
    ] {
        let mut signals = signal(kind)?;
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                change(filter);
            }
        });
    }
    Ok(())
}

/// The thread that writes the log, if there is one.
static WRITER: OnceLock<SyncSender<Entry>> = OnceLock::new();
/// Lines that were lost since the last one was written.
static LOST: AtomicUsize = AtomicUsize::new(0);

enum Entry {
    Line(Vec<u8>),
    /// Asks for an answer when everything before it is written.
    Finish(SyncSender<()>),
}

/// Has a thread write the log from now on. A process that serves a disk must not wait for the program that
/// reads its log: that program may wait for the disk, as journald does if it stores the log there.
pub fn detach() -> io::Result<()> {
    let (sender, entries) = sync_channel(WAITING);
    thread::Builder::new().name("log".to_owned()).spawn(move || write(&entries))?;
    // It is called once.
    let _ = WRITER.set(sender);
    Ok(())
}

fn write(entries: &Receiver<Entry>) {
    for entry in entries {
        match entry {
            // A failure cannot be reported anywhere.
            Entry::Line(line) => drop(io::stderr().write_all(&line)),
            // The other side waits only for a while.
            Entry::Finish(done) => drop(done.try_send(())),
        }
        match LOST.swap(0, Ordering::Relaxed) {
            0 => {}
            lost => output::print_error(&format!("{lost} lines of the log were lost\n")),
        }
    }
}

/// Waits a moment until everything is written.
pub fn finish() {
    let (sender, done) = sync_channel(1);
    if let Some(writer) = WRITER.get()
        && writer.try_send(Entry::Finish(sender)).is_ok()
    {
        // If this takes longer, the log hangs.
        let _ = done.recv_timeout(FINISH);
    }
}

/// Takes whole lines.
struct Output;

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match WRITER.get() {
            None => io::stderr().write_all(line)?,
            Some(writer) if writer.try_send(Entry::Line(line.to_vec())).is_ok() => {}
            Some(_) => _ = LOST.fetch_add(1, Ordering::Relaxed),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn filters_with_old_paths_select_the_modules_that_have_moved() {
        let selects =
            |filter, target| effective(parse(filter).unwrap()).would_enable(target, &Level::DEBUG);
        assert!(selects("info,torus_cli=debug", "torus_csi::node"));
        assert!(selects("info,torus_cli=debug", "torus_host::heap"));
        assert!(selects("info,torus_cli::daemon::access=debug", "torus_daemon::access"));
        assert!(!selects("info,torus_cli::daemon::access=debug", "torus_daemon::storage"));
        assert!(!selects("torus_cli=debug,torus_cli::daemon=info", "torus_daemon::access"));
        assert!(!selects("torus_cli=debug,torus_daemon=info", "torus_daemon::access"));
        assert!(!selects("info,torus_cli=debug", "torus_volume"));
    }

    #[test]
    fn a_misspelt_level_is_no_filter() {
        for good in
            ["info", "WARN", "off", "info,openraft=error", "torus_raft", "hyper=debug", "info,h2"]
        {
            assert!(names_a_level(good), "{good}");
        }
        for bad in ["", "inof", "info.", "wran,h2", " "] {
            assert!(!names_a_level(bad), "{bad}");
        }
    }
}
