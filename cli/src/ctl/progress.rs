//! A progress bar on standard error, if that is a terminal.

use std::io::{self, IsTerminal};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::cluster::now;
use torus_client::observer::Observer;
use torus_client::volumes::warning::Warning;
use torus_host::{interrupt, output};

use super::confirm::confirm;

/// How often the bar is redrawn.
const TICK: Duration = Duration::from_millis(200);
const BAR: &str = "{msg} [{bar:30}] {percent:>3}% {bytes} of {total_bytes}, \
                        {binary_bytes_per_sec}, {eta} left";
const SPINNER: &str = "{spinner} {msg}, {elapsed}";

/// The progress of a transfer.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
    /// When the first step began.
    began: OnceLock<Instant>,
    size: OnceLock<u64>,
    warnings: Mutex<Vec<Warning>>,
}

impl Progress {
    /// Shows a spinner until the size is known.
    pub(crate) fn begin(what: String) -> Self {
        let progress = Self::idle();
        progress.step(what);
        progress
    }

    /// Shows nothing until an operation reports a step.
    pub(crate) fn idle() -> Self {
        let bar = ProgressBar::no_length().with_style(style(SPINNER));
        Self { bar, began: OnceLock::new(), size: OnceLock::new(), warnings: Mutex::default() }
    }

    /// The size that an import has found.
    pub(crate) fn size(&self) -> Option<u64> {
        self.size.get().copied()
    }

    /// Those with a code that it has printed.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Removes the bar; returns how long it took.
    pub(crate) fn end(self) -> Duration {
        self.elapsed()
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.began.get().map_or(Duration::ZERO, Instant::elapsed)
    }
}

impl Observer for Progress {
    fn step(&self, description: String) {
        self.began.get_or_init(|| now().into_std());
        self.bar.set_message(description);
        self.bar.enable_steady_tick(TICK);
    }

    fn step_of_peers(&self, description: String) {
        self.step(description + "; it continues after Ctrl-C");
    }

    fn advance(&self, done: u64, total: u64) {
        if total > self.bar.length().unwrap_or(0) {
            self.bar.set_style(style(BAR));
            self.bar.set_length(total);
            // The rate and the time left count from here.
            self.bar.reset();
        }
        if done > self.bar.position() {
            self.bar.set_position(done);
        }
    }

    fn found_size(&self, bytes: u64) {
        self.size.get_or_init(|| bytes);
    }

    fn stop(&self) -> io::Result<CancellationToken> {
        interrupt::token()
    }

    /// A script has said what it wants, and cannot be asked.
    fn confirm_loss(&self, loss: &str) -> Result<(), Failure> {
        self.bar.suspend(|| confirm(&format!("{loss}\n"), !io::stdin().is_terminal()))
    }

    fn warn_of(&self, warning: Warning) {
        self.warn(&format!("Warning: {}", warning.text));
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).push(warning);
    }

    fn warn(&self, warning: &str) {
        self.bar.suspend(|| output::print_error(&format!("{warning}\n")));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template);
    style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_templates_are_valid() {
        for template in [BAR, SPINNER] {
            ProgressStyle::with_template(template).unwrap();
        }
    }

    #[test]
    fn progress_never_goes_back() {
        let progress = Progress::begin("importing disk".to_owned());
        [10, 50, 20].iter().for_each(|position| progress.advance(*position, 100));
        assert_eq!(progress.bar.position(), 50);
    }
}
