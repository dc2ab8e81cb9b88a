//! How a message reaches its receiver: by a webhook, by mail or through a program.

use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use minicbor::{Decode, Encode};
use reqwest::Url;
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use tokio::time::timeout;
use torus_backup::Value;
use torus_dial::small_file;
use torus_metadata::Table;

use super::Message;
use crate::records::to_json;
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

/// A channel as users write it.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("channel").args(["webhook", "mail", "command"]).required(true)))]
pub struct ChannelOptions {
    /// Post JSON to this address.
    #[arg(long, value_name = "URL", value_parser = webhook)]
    webhook: Option<String>,
    /// Run this program of /etc/torus/notify, with the subject as its argument and the text as its input.
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    command: Option<String>,
    /// Send mail to this address; can be repeated.
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    mail: Vec<Mailbox>,
    /// The mail server. Port 465 uses TLS, and all others STARTTLS [default port: 587]
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["webhook", "command"], value_parser = server)]
    smtp: Option<(String, u16)>,
    /// Use no TLS, as for a relay on each host.
    #[arg(long, requires = "smtp", conflicts_with = "smtp_user")]
    smtp_plain: bool,
    /// Log in to the mail server as this user.
    #[arg(long, value_name = "USER", requires_all = ["smtp", "smtp_password_file"])]
    smtp_user: Option<String>,
    /// File with the password of that user.
    #[arg(long, value_name = "FILE", requires = "smtp_user")]
    smtp_password_file: Option<PathBuf>,
    /// The sender of mail [default: its first recipient]
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    from: Option<Mailbox>,
}

fn webhook(text: &str) -> Result<String, &'static str> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.map(String::from).ok_or("write an address that begins with https:// or http://")
}

fn program(name: &str) -> Result<String, &'static str> {
    checks::volume_name(name).map(|()| name.to_owned()).map_err(
        |_| "put the program into /etc/torus/notify on every host, and write only its name",
    )
}

fn server(text: &str) -> Result<(String, u16), &'static str> {
    let url = Url::parse(&format!("smtp://{}", text.trim()))
        .ok()
        .filter(|url| url.path().is_empty() && url.username().is_empty());
    let server = url.and_then(|url| {
        Some((url.host_str()?.trim_matches(['[', ']']).to_owned(), url.port().unwrap_or(587)))
    });
    server.ok_or("write a host and a port, like mail.example.org:587")
}

impl ChannelOptions {
    pub fn read(&self) -> Result<Channel, Failure> {
        let Some(((host, port), from)) =
            self.smtp.clone().zip(self.from.as_ref().or(self.mail.first()))
        else {
            let channel = self
                .webhook
                .clone()
                .map(Channel::Webhook)
                .or(self.command.clone().map(Channel::Command));
            return channel.ok_or_else(|| Failure::usage("add --webhook, --mail or --command"));
        };
        let password = self.smtp_password_file.as_deref().map(read_password).transpose()?;
        Ok(Channel::Mail(Mail {
            to: self.mail.iter().map(Mailbox::to_string).collect(),
            from: from.to_string(),
            host,
            port,
            is_plain: self.smtp_plain,
            login: self.smtp_user.clone().zip(password),
        }))
    }
}

fn read_password(file: &Path) -> Result<String, Failure> {
    let text = small_file::read_text(file)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

impl Value for Channel {
    const TABLE: Table = Table::Secrets;
}

impl Channel {
    /// The key of its record.
    pub fn key(receiver: &str) -> String {
        format!("{}{receiver}", Table::RECEIVER_SECRET)
    }

    /// `programs` is the directory of commands. The error is one short line.
    pub async fn send(&self, message: &Message, programs: &Path) -> Result<(), String> {
        let sending = async {
            match self {
                Self::Webhook(url) => post(url, message).await,
                Self::Mail(mail) => mail.send(message).await,
                Self::Command(name) => {
                    run(&programs.join(program(name).map_err(Failure::usage)?), message).await
                }
            }
        };
        let sent =
            timeout(TIMEOUT, sending).await.map_err(|_| format!("no answer within {TIMEOUT:?}"))?;
        sent.map_err(|failure| {
            failure.line().trim().replace(char::is_control, " ").chars().take(FAILURE_MAX).collect()
        })
    }
}

async fn post(url: &str, message: &Message) -> Result<(), Failure> {
    // After most redirections, the request would go on without its body.
    let client = reqwest::Client::builder().user_agent("torus").redirect(Policy::none()).build()?;
    let request = client
        .post(url)
        .header(CONTENT_TYPE, "application/json")
        .body(to_json(message).to_string());
    let status = request.send().await.map_err(reqwest::Error::without_url)?.status();
    if status.is_success() {
        Ok(())
    } else {
        Err(Failure::failed(format!("the server answers {status}")))
    }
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
        let host = nix::unistd::gethostname()?.to_string_lossy().into_owned();
        let server = server.hello_name(ClientId::Domain(host));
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
            Self::Webhook(url) => write!(
                f,
                "webhook at {}",
                Url::parse(url).map(|url| url.origin().ascii_serialization()).unwrap_or_default()
            ),
            Self::Mail(Mail { to, host, port, .. }) => {
                write!(f, "mail to {} through {host}:{port}", to.join(", "))
            }
            Self::Command(name) => write!(f, "command {name}"),
        }
    }
}
