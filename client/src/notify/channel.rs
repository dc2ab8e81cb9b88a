//! How a message reaches its receiver: by a webhook, by mail or through a program.

mod options;

use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, Write};
use std::path::Path;
use std::time::Duration;

use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use minicbor::{Decode, Encode};
use tokio::time::timeout;
use torus_backup::Value;
use torus_metadata::Table;

pub use self::options::{ChannelOptions, NewChannel};
use super::Message;
use super::format::Format;
use super::outbox::Setback;
use super::webhook::{self, Rejected, Service, origin};
use crate::clock::span;
use crate::status::problem::Severity;
use crate::text::count;
use crate::{Failure, checks};

const TIMEOUT: Duration = Duration::from_secs(20);
/// What is quoted of a failure, in characters.
const FAILURE_MAX: usize = 400;
/// For submission with TLS from the start (RFC 8314).
const TLS_PORT: u16 = 465;

#[derive(Clone, Encode, Decode)]
pub enum Channel {
    #[n(0)]
    Webhook(#[n(0)] String),
    #[n(1)]
    Mail(#[n(0)] Mail),
    /// The name of a program in a directory of the daemon. Admins of the cluster cannot run anything else on its hosts.
    #[n(2)]
    Command(#[n(0)] String),
    /// One of the others, with options of feature level 10.
    #[n(3)]
    Extended(#[n(0)] Box<Channel>, #[n(1)] Extras),
}

/// Even those that are no secret are kept with the channel: version 0.2.0 drops unknown fields when it tests a receiver.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Extras {
    #[n(0)]
    service: Service,
    #[n(1)]
    severity: Option<Severity>,
    #[n(2)]
    heartbeat: Option<String>,
}

#[derive(Clone, Encode, Decode)]
pub struct Mail {
    #[n(0)]
    to: Vec<String>,
    #[n(1)]
    from: String,
    #[n(2)]
    host: String,
    #[n(3)]
    port: u16,
    #[n(4)]
    is_plain: bool,
    /// The user and the password.
    #[n(5)]
    login: Option<(String, String)>,
}

/// A message that has failed.
#[derive(Clone, Debug)]
pub struct Undelivered {
    /// One short line.
    pub why: String,
    pub setback: Setback,
}

impl From<String> for Undelivered {
    fn from(why: String) -> Self {
        Self { why, setback: Setback::Refused }
    }
}

fn program(name: &str) -> Result<String, &'static str> {
    checks::volume_name(name).map(|()| name.to_owned()).map_err(
        |_| "put the program into /etc/torus/notify on every host, and write only its name",
    )
}

impl Value for Channel {
    const TABLE: Table = Table::Secrets;
}

impl Channel {
    /// The key of its record.
    pub fn key(receiver: &str) -> String {
        format!("{}{receiver}", Table::RECEIVER_SECRET)
    }

    fn extras(&self) -> Option<&Extras> {
        if let Self::Extended(_, extras) = self { Some(extras) } else { None }
    }

    /// The least severity that is reported, unless that is the default.
    pub fn severity(&self) -> Option<Severity> {
        self.extras()?.severity
    }

    /// Whether the receiver forgets problems unless they are repeated.
    pub fn needs_reminders(&self) -> bool {
        self.extras().is_some_and(|extras| extras.service.format == Format::Alertmanager)
    }

    /// Whether the receiver takes one request for each alert, and keeps it open until it is resolved.
    pub fn takes_events(&self) -> bool {
        self.extras().is_some_and(|extras| extras.service.format == Format::PagerDuty)
    }

    /// Calls the heartbeat address, if there is one.
    pub async fn send_heartbeat(&self) -> Result<(), String> {
        let Some(url) = self.extras().and_then(|extras| extras.heartbeat.as_ref()) else {
            return Ok(());
        };
        in_time(webhook::get(url)).await.map_err(|it| format!("the heartbeat fails: {}", it.why))
    }

    /// `programs` is the directory of commands. The error is one short line. A test message also tests the heartbeat.
    pub async fn send(&self, message: &Message, programs: &Path) -> Result<(), String> {
        self.attempt(message, programs).await.map_err(|it| it.why)
    }

    /// The same with an error that says when to try again.
    pub async fn attempt(&self, message: &Message, programs: &Path) -> Result<(), Undelivered> {
        in_time(self.deliver(message, programs, &Service::default())).await?;
        if message.news.is_test() { Ok(self.send_heartbeat().await?) } else { Ok(()) }
    }

    async fn deliver(
        &self,
        message: &Message,
        programs: &Path,
        service: &Service,
    ) -> Result<(), Failure> {
        match self {
            Self::Webhook(url) => service.post(url, message).await,
            Self::Mail(mail) => mail.send(message).await,
            Self::Command(name) => {
                run(&programs.join(program(name).map_err(Failure::usage)?), message).await
            }
            Self::Extended(channel, extras) => {
                Box::pin(channel.deliver(message, programs, &extras.service)).await
            }
        }
    }
}

async fn in_time(sending: impl Future<Output = Result<(), Failure>>) -> Result<(), Undelivered> {
    let sent = timeout(TIMEOUT, sending).await.map_err(|_| Undelivered {
        why: format!("no answer within {TIMEOUT:?}"),
        setback: Setback::Unconfirmed,
    })?;
    sent.map_err(|failure| {
        let line = failure.line().trim().replace(char::is_control, " ");
        let why: String = line.chars().take(FAILURE_MAX).collect();
        let Some(pause) = failure.cause::<Rejected>().and_then(|it| it.pause) else {
            return why.into();
        };
        let pause_ms = pause.as_millis().try_into().unwrap_or(u64::MAX);
        let why = format!("{why}, and asks for a pause of {}", span(pause_ms));
        Undelivered { why, setback: Setback::Throttled { pause_ms } }
    })
}

/// The kernel would only say that it cannot find the interpreter.
fn check_line_endings(program: &Path) -> Result<(), Failure> {
    let mut line = Vec::new();
    let read = File::open(program)
        .and_then(|file| BufReader::new(file.take(256)).read_until(b'\n', &mut line));
    if read.is_ok() && line.starts_with(b"#!") && line.ends_with(b"\r\n") {
        return Err(Failure::failed(format!(
            "{} has Windows line endings; convert it with dos2unix",
            program.display()
        )));
    }
    Ok(())
}

async fn run(program: &Path, message: &Message) -> Result<(), Failure> {
    check_line_endings(program)?;
    // Not pipes: the program need not read its input, and may leave others running.
    let (mut input, mut output) = (tempfile::tempfile()?, tempfile::tempfile()?);
    input.write_all(message.text.as_bytes())?;
    input.rewind()?;
    // This also ends what the program has started (coreutils: `timeout` signals its process group).
    let mut command = tokio::process::Command::new("timeout");
    command.args(["-s", "KILL", &(TIMEOUT.as_secs() + 1).to_string()]).arg(program);
    command.arg(&message.subject).env("TORUS_HEALTH", message.health);
    let status =
        command.stdin(input).stdout(output.try_clone()?).stderr(output.try_clone()?).status().await;
    let status = status.map_err(|error| Failure::from(error).context(program.display()))?;
    if status.success() {
        return Ok(());
    }
    let mut said = Vec::new();
    output.rewind()?;
    output.take(FAILURE_MAX as u64).read_to_end(&mut said)?;
    Err(Failure::failed(format!(
        "{} ended with {status}. {}",
        program.display(),
        String::from_utf8_lossy(&said)
    )))
}

impl Mail {
    async fn send(&self, message: &Message) -> Result<(), Failure> {
        type Smtp = AsyncSmtpTransport<Tokio1Executor>;
        let from: Mailbox = self.from.parse()?;
        let id = format!("<{}@{}>", uuid::Uuid::new_v4(), from.email.domain());
        let mut mail =
            lettre::Message::builder().from(from).subject(&message.subject).message_id(Some(id));
        for to in &self.to {
            mail = mail.to(to.parse()?);
        }
        let mail = mail.header(ContentType::TEXT_PLAIN).body(message.text.clone())?;
        let mut server = match self.port {
            _ if self.is_plain => Smtp::builder_dangerous(&self.host),
            TLS_PORT => Smtp::relay(&self.host)?,
            _ => Smtp::starttls_relay(&self.host)?,
        };
        if let Some((user, password)) = self.login.clone() {
            server = server.credentials(Credentials::new(user, password));
        }
        // Strict servers refuse the default, which is 127.0.0.1.
        let server = server.hello_name(ClientId::Domain(torus_host::name()));
        // The text of its errors includes their causes.
        let sent = server.port(self.port).build::<Tokio1Executor>().send(mail).await;
        // lettre has no kind of error for a missing extension.
        sent.map(drop).map_err(|error| match Failure::failed(error.to_string()) {
            failure
                if error.is_client()
                    && failure.line().contains("STARTTLS")
                    && self.login.is_none() =>
            {
                failure.with_hint("a relay without TLS needs --smtp-plain")
            }
            failure => failure,
        })
    }
}

/// Without secrets. The path of a webhook is one.
impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Webhook(url) => write!(f, "webhook at {}", origin(url)),
            Self::Mail(Mail { to, host, port, .. }) => {
                write!(f, "mail to {} through {host}:{port}", to.join(", "))
            }
            Self::Command(name) => write!(f, "command {name}"),
            Self::Extended(channel, Extras { service, severity, heartbeat }) => {
                let Service { format, headers, .. } = service;
                let parts = [
                    (*format != Format::Json).then(|| format!("format {format}")),
                    (!headers.is_empty()).then(|| count(headers.len(), "header")),
                    severity.map(|severity| format!("severity {severity}")),
                    heartbeat.as_ref().map(|url| format!("heartbeat at {}", origin(url))),
                ];
                channel.fmt(f)?;
                parts.iter().flatten().try_for_each(|part| write!(f, ", {part}"))
            }
        }
    }
}
