//! A channel as users describe it: by options, or by the fields of the API.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use lettre::message::Mailbox;
use reqwest::Url;
use schemars::JsonSchema;
use serde::Deserialize;
use torus_dial::small_file;

use super::{Channel, Extras, Mail, program};
use crate::Failure;
use crate::notify::format::Format;
use crate::notify::webhook::Service;
use crate::status::problem::Severity;

/// A channel whose secrets are in files.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("channel").args(["webhook", "mail", "command"]).required(true)))]
pub struct ChannelOptions {
    /// Post messages to this address.
    #[arg(long, value_name = "URL", value_parser = webhook)]
    webhook: Option<String>,
    /// The service behind the webhook.
    #[arg(long, default_value = "json", conflicts_with_all = ["mail", "command"])]
    format: Format,
    /// Send this header to the webhook; can be repeated.
    #[arg(long, value_name = "NAME: VALUE", conflicts_with_all = ["mail", "command"])]
    header: Vec<String>,
    /// File with such headers, one in each line.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["mail", "command"])]
    header_file: Option<PathBuf>,
    /// File with the integration key for the format pagerduty.
    #[arg(long, value_name = "FILE")]
    routing_key_file: Option<PathBuf>,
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
    /// Report only problems of at least this severity.
    #[arg(long, default_value = "warning")]
    severity: Severity,
    /// Call this address every minute, so that its service notices when the cluster is down.
    #[arg(long, value_name = "URL", value_parser = webhook)]
    heartbeat: Option<String>,
}

fn webhook(text: &str) -> Result<String, &'static str> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.map(String::from).ok_or("write an address that begins with https:// or http://")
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

/// How messages are sent. It needs one of `webhook`, `mail` and `command`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewChannel {
    /// Post messages to this address.
    webhook: Option<String>,
    format: Option<Format>,
    /// For the webhook, each like `NAME: VALUE`.
    #[serde(default)]
    headers: Vec<String>,
    /// The integration key for the format `pagerduty`.
    routing_key: Option<String>,
    /// The name of a program in /etc/torus/notify.
    command: Option<String>,
    /// Send mail to these addresses.
    #[serde(default)]
    mail: Vec<String>,
    /// The mail server, like `HOST:587`. Port 465 uses TLS, and all others STARTTLS.
    smtp: Option<String>,
    /// Use no TLS.
    #[serde(default)]
    smtp_plain: bool,
    smtp_user: Option<String>,
    smtp_password: Option<String>,
    /// The sender of mail; by default, its first recipient.
    sender: Option<String>,
    /// Report only problems of at least this severity; by default, `warning`.
    severity: Option<Severity>,
    /// Call this address every minute.
    heartbeat: Option<String>,
}

impl ChannelOptions {
    pub fn read(&self) -> Result<Channel, Failure> {
        let secret = |file: &Option<PathBuf>| file.as_deref().map(read_secret).transpose();
        let more = secret(&self.header_file)?.unwrap_or_default();
        let more = more.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned);
        let address = |(host, port): &(String, u16)| match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        let new = NewChannel {
            webhook: self.webhook.clone(),
            format: Some(self.format),
            headers: self.header.iter().cloned().chain(more).collect(),
            routing_key: secret(&self.routing_key_file)?,
            command: self.command.clone(),
            mail: self.mail.iter().map(Mailbox::to_string).collect(),
            smtp: self.smtp.as_ref().map(address),
            smtp_plain: self.smtp_plain,
            smtp_user: self.smtp_user.clone(),
            smtp_password: secret(&self.smtp_password_file)?,
            sender: self.from.as_ref().map(Mailbox::to_string),
            severity: Some(self.severity),
            heartbeat: self.heartbeat.clone(),
        };
        new.check()
    }
}

impl NewChannel {
    pub fn check(&self) -> Result<Channel, Failure> {
        let channel = match (&self.webhook, self.mail()?, &self.command) {
            (Some(url), None, None) => Channel::Webhook(parsed("--webhook", webhook(url))?),
            (None, Some(mail), None) => Channel::Mail(mail),
            (None, None, Some(name)) => Channel::Command(parsed("--command", program(name))?),
            _ => return Err(Failure::usage("give one of --webhook, --mail and --command")),
        };
        let extras = Extras {
            service: self.service()?,
            severity: self.severity.filter(|severity| *severity != Severity::Warning),
            heartbeat: parsed("--heartbeat", self.heartbeat.as_deref().map(webhook).transpose())?,
        };
        if extras == Extras::default() {
            return Ok(channel);
        }
        Ok(Channel::Extended(Box::new(channel), extras))
    }

    fn service(&self) -> Result<Service, Failure> {
        let (format, key) = (self.format.unwrap_or_default(), self.routing_key.as_deref());
        let routing_key = key.map(|key| key.trim().to_owned()).filter(|key| !key.is_empty());
        if routing_key.is_some() != (format == Format::PagerDuty) {
            return Err(Failure::usage(
                "--format pagerduty needs a key in --routing-key-file, and no other format takes one",
            ));
        }
        let service = Service { format, headers: self.headers.clone(), routing_key };
        if self.webhook.is_none() && service != Service::default() {
            return Err(Failure::usage("only a --webhook has a format and headers"));
        }
        service.header_map()?;
        Ok(service)
    }

    fn mail(&self) -> Result<Option<Mail>, Failure> {
        let Self { mail, smtp, smtp_plain, smtp_user, smtp_password, sender, .. } = self;
        let Some((address, first)) = smtp.as_ref().zip(mail.first()) else {
            let is_begun = [smtp, smtp_user, smtp_password, sender].iter().any(|it| it.is_some());
            return match is_begun || *smtp_plain || !mail.is_empty() {
                true => Err(Failure::usage("mail needs both --mail and --smtp")),
                false => Ok(None),
            };
        };
        if smtp_user.is_some() != smtp_password.is_some() || (*smtp_plain && smtp_user.is_some()) {
            return Err(Failure::usage(
                "a login needs both --smtp-user and --smtp-password-file, and no --smtp-plain",
            ));
        }
        let mailbox = |text: &String| {
            parsed(&format!("{text:?}"), text.parse::<Mailbox>()).map(|it| it.to_string())
        };
        let (host, port) = parsed("--smtp", server(address))?;
        Ok(Some(Mail {
            to: mail.iter().map(mailbox).collect::<Result<_, _>>()?,
            from: mailbox(sender.as_ref().unwrap_or(first))?,
            host,
            port,
            is_plain: *smtp_plain,
            login: smtp_user.clone().zip(smtp_password.clone()),
        }))
    }
}

fn parsed<T>(what: &str, result: Result<T, impl std::fmt::Display>) -> Result<T, Failure> {
    result.map_err(|why| Failure::usage(format!("{what} is invalid: {why}")))
}

fn read_secret(file: &Path) -> Result<String, Failure> {
    let text = small_file::read_text(file)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}
