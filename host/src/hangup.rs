//! SIGHUP. The hooks of certbot and logrotate send it to make a server read its files again.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};

static SUBSCRIBERS: Mutex<Vec<SyncSender<()>>> = Mutex::new(Vec::new());

/// From now on, SIGHUP wakes all [`Hangups`], and does not end the process. The exception is a process in the foreground
/// of a terminal that was closed: it stops as after SIGTERM. Must be called on a tokio runtime.
pub fn survive() -> io::Result<()> {
    let mut signals = signal(SignalKind::hangup())?;
    // SAFETY: it has no arguments, and cannot fail.
    let own_group = unsafe { libc::getpgrp() };
    let is_interactive = foreground_group().is_ok_and(|group| group == own_group);
    tokio::spawn(async move {
        while signals.recv().await.is_some() {
            if is_interactive && is_terminal_closed() {
                tracing::info!("the terminal was closed");
                // SAFETY: it touches no memory. The loop ends, as a second SIGTERM would cut the shutdown short.
                unsafe { libc::raise(libc::SIGTERM) };
                return;
            }
            tracing::info!("received SIGHUP; reading certificates and credentials again");
            // A full channel has a signal that its subscriber has yet to see.
            SUBSCRIBERS.lock().retain(|it| it.try_send(()) != Err(TrySendError::Disconnected(())));
        }
    });
    Ok(())
}

/// The process group in the foreground of the terminal on standard input.
fn foreground_group() -> io::Result<libc::pid_t> {
    // SAFETY: it touches no memory, and fails if the descriptor is no terminal.
    match unsafe { libc::tcgetpgrp(libc::STDIN_FILENO) } {
        -1 => Err(io::Error::last_os_error()),
        group => Ok(group),
    }
}

/// Linux answers with EIO after a hangup (`hung_up_tty_ioctl` in drivers/tty/tty_io.c).
fn is_terminal_closed() -> bool {
    foreground_group().is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
}

/// The signals that arrive from now on, for a thread that may block.
pub struct Hangups(Receiver<()>);

impl Hangups {
    /// Subscribe before you read a file, so that no change is missed.
    pub fn subscribe() -> Self {
        let (sender, receiver) = sync_channel(1);
        SUBSCRIBERS.lock().push(sender);
        Self(receiver)
    }

    /// Waits for a signal, at most for `limit`. Returns whether there was one since the last call.
    pub fn wait(&self, limit: Duration) -> bool {
        self.0.recv_timeout(limit).is_ok()
    }
}
