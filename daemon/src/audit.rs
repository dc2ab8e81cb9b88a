//! The workers of the audit trail: one adds what waits in the outbox, and one sends a copy to syslog.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixDatagram;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use torus_base::{Run, Worker, WorkerError, chain, poll_while};
use torus_client::rate::Rate;
use torus_client::records::to_json;
use torus_client::records::users::change;
use torus_metadata::{AuditEntry, Command, Member, MetadataService, Queries, Users};

use crate::limiter::Limiter;
use crate::metadata_disk::METADATA_DIR;
use crate::options::Options;

const INTERVAL: Duration = Duration::from_millis(250);
/// Of the entries about the refusals of one user at one daemon.
const REFUSALS: Rate = Rate { interval_ms: 60_000, burst: 10 };
/// The facility `authpriv` and the severity `notice` (RFC 5424, section 6.2.1), and the tag.
const SYSLOG_HEAD: &str = "<85>torus-audit: ";
/// By default, journald drops what exceeds 10,000 lines in 30 s (journald.conf(5)).
const SYSLOG_PACE: Duration = Duration::from_millis(5);
const SYSLOG_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn start(member: &Member, options: &Options, stop: &CancellationToken) {
    let recorder = Recorder {
        users: member.users(),
        metadata: member.service(),
        refusals: Limiter::new(REFUSALS),
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(member.workers().drive(recorder)));
    if let Some(socket) = &options.audit_syslog {
        let forwarder = Forwarder {
            local: Arc::new(member.client().stale()),
            socket: socket.clone(),
            file: options.data_dir.join(METADATA_DIR).join("audited"),
            sent: None,
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(member.workers().drive(forwarder)));
    }
}

struct Recorder {
    users: Users,
    metadata: Arc<dyn MetadataService>,
    refusals: Limiter<String>,
}

impl Worker for Recorder {
    fn name(&self) -> &'static str {
        "audit"
    }

    async fn wait(&mut self) {
        poll_while(INTERVAL, || {
            self.users.outbox().release_refusals(|key| self.refusals.admit(key.to_owned()));
            self.users.outbox().oldest().is_none()
        })
        .await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        while let Some(entry) = self.users.outbox().oldest() {
            let recorded = self.metadata.execute(Command::RecordChange(entry.clone())).await;
            recorded.map_err(|error| WorkerError::Postponed(chain(&error)))?;
            self.users.outbox().remove(&entry);
        }
        Ok(())
    }
}

struct Forwarder {
    local: Arc<dyn MetadataService>,
    socket: PathBuf,
    /// Has `sent` as text. If it is lost or behind, entries are sent again, so it needs no sync.
    file: PathBuf,
    /// The number of the last entry that was sent.
    sent: Option<u64>,
}

impl Worker for Forwarder {
    fn name(&self) -> &'static str {
        "audit-syslog"
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let sent = match self.sent {
            Some(sent) => sent,
            None => *self.sent.insert(read_position(&self.file).await?),
        };
        let page = self.local.audit(Some(sent)).await;
        let (before, entries) = page.map_err(|error| WorkerError::Postponed(chain(&error)))?;
        // A recovery has taken the numbers back. A member that repeats its log sends some entries twice.
        if entries.is_empty() && before < sent && before > 0 {
            self.sent = Some(before);
        }
        let failed = |error| {
            let socket = self.socket.display();
            WorkerError::Failed(format!(
                "cannot send to {socket}: {error}; check --audit-syslog, and that syslog runs"
            ))
        };
        for (number, entry) in AuditEntry::numbered(before, &entries) {
            let line = format!("{SYSLOG_HEAD}{}", to_json(change(number, entry)));
            let sending = async {
                timeout(
                    SYSLOG_TIMEOUT,
                    UnixDatagram::unbound()?.send_to(line.as_bytes(), &self.socket),
                )
                .await?
            };
            sending.await.map_err(failed)?;
            self.sent = Some(number);
            sleep(SYSLOG_PACE).await;
        }
        if let Some(sent) = self.sent.filter(|_| !entries.is_empty()) {
            tokio::fs::write(&self.file, sent.to_string()).await?;
        }
        Ok(())
    }
}

async fn read_position(file: &Path) -> Result<u64, WorkerError> {
    match tokio::fs::read(file).await {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).parse().unwrap_or(0)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(WorkerError::Failed(format!("cannot read {}: {error}", file.display()))),
    }
}
