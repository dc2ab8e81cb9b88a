//! Asks a daemon for credentials: one line of JSON there, one line back, over TLS.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use torus_dial::{TlsClient, ask_for_credentials};
use uuid::Uuid;

/// The longest line, in bytes.
const LINE_MAX: u64 = 16 << 10;
/// Time for a daemon to answer. It may have to wait for the leader of the metadata group.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// What a caller wants.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The key of the authority, for a new peer that has a token with this secret.
    Join { secret: Uuid },
    /// The credentials of the first admin, for a user with this name on the host of the first daemon.
    Administer { name: String },
    /// The credentials with this ID in the metadata, for an admin.
    Issue { id: Uuid },
    /// The credentials of the caller, valid for as long as they were at first.
    Renew,
    /// The keys of the authorities, for an admin who replaces them. With `replacement`, these are used from
    /// now on. The first one signs.
    Authorities { replacement: Option<String> },
    /// The names of users who still have credentials of a former authority, for an admin.
    Outdated,
    /// A password for the console, for those who may see the whole cluster.
    Login,
    /// A [link](crate::users::console::Link) in JSON, for those who can get that password.
    Console,
    /// A token for the HTTP API, with the rights of the caller.
    ApiToken { valid_ms: u64 },
    /// Credentials for one volume, for a node of a CSI driver that shows its ticket. They get the ID `id`.
    Redeem { volume: u64, ticket: Uuid, id: Uuid },
}

impl Request {
    /// What the audit trail says if it is refused. `None` for those that programs send just in case.
    pub fn attempt(&self) -> Option<&'static str> {
        match self {
            Self::Join { .. } => Some("join the cluster"),
            Self::Issue { .. } | Self::Redeem { .. } => Some("get credentials"),
            Self::Authorities { .. } => Some("get the key of the authority"),
            Self::Login | Self::Console | Self::ApiToken { .. } => Some("log in"),
            Self::Administer { .. } | Self::Renew | Self::Outdated => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// What was asked for; keys and credentials in PEM.
    Granted(String),
    /// Why it was not granted.
    Refused(String),
    /// Why the daemon cannot decide now.
    Later(String),
}

/// Sends a request to the daemon at `address`. It must belong to the cluster with this authority, if one is
/// given.
pub async fn ask_as_stranger(
    address: &str,
    authority: Option<Uuid>,
    request: &Request,
) -> io::Result<Answer> {
    let client = TlsClient::for_stranger(authority).map_err(io::Error::other)?;
    exchange(Some(&client), address, request).await
}

/// Sends a request with the credentials of this process.
pub async fn ask_as_user(address: &str, request: &Request) -> io::Result<Answer> {
    exchange(None, address, request).await
}

/// Sends a request. `client`: `None` with the credentials of this process.
pub async fn exchange(
    client: Option<&TlsClient>,
    address: &str,
    request: &Request,
) -> io::Result<Answer> {
    let asking = async {
        let mut stream = ask_for_credentials(client, address).await?;
        send(&mut stream, request).await?;
        receive(&mut stream).await
    };
    timeout(ANSWER_TIMEOUT, asking).await?
}

/// Sends one line.
pub async fn send(to: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line).await?;
    to.flush().await
}

/// Receives one line.
pub async fn receive<T: for<'a> Deserialize<'a>>(
    from: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(from.take(LINE_MAX)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_arrive_and_garbage_is_refused() {
        let mut bytes = Vec::new();
        send(&mut bytes, &Answer::Granted("a\nb".to_owned())).await.unwrap();
        assert_eq!(bytes, b"{\"granted\":\"a\\nb\"}\n");
        let found = receive(&mut &bytes[..]).await.unwrap();
        assert!(matches!(found, Answer::Granted(text) if text == "a\nb"));
        for garbage in [&b""[..], b"{}\n", b"{\"join\":{}}\n", &[b'['; 1 << 20]] {
            assert!(receive::<Request>(&mut &garbage[..]).await.is_err());
        }
    }
}
