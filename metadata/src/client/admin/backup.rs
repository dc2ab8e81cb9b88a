//! Creating and restoring backups.

use std::time::Duration;

use tokio_stream::wrappers::ReceiverStream;

use super::{AdminClient, Site, outcome_unknown, stub, with_timeout};
use crate::client::attempts::{AttemptError, Round};
use crate::rpc::Failure;
use crate::rpc::admin::{AdminError, Denied, Restored};
use crate::rpc::link::Links;

/// Timeout for the start of a backup, and for each further part.
const PART_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a daemon may take until a restored state can be used.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);
/// Bytes of a backup in one message.
const CHUNK: usize = 256 << 10;

impl AdminClient {
    /// Creates a backup with the first member that can. The bytes are not verified.
    pub async fn backup(&self) -> Result<Vec<u8>, AdminError> {
        let mut round = Round::default();
        let mut denied = None;
        for address in &self.addresses {
            match backup_of(&self.links, address).await {
                Ok(Ok(bytes)) => return Ok(bytes),
                Ok(Err(Denied::Failure(Failure::Unavailable))) => {
                    round.note(address.clone(), AttemptError::Failure(Failure::Unavailable))?;
                }
                Ok(Err(reason)) => denied = Some(reason.at(address)),
                Err(error) => round.note(address.clone(), error)?,
            }
        }
        Err(denied.filter(|_| round.tried.is_empty()).unwrap_or_else(|| round.unavailable().into()))
    }

    /// Restores a backup on the first daemon that answers. None of the daemons may belong to a
    /// cluster.
    pub async fn restore(&self, backup: Vec<u8>) -> Result<Restored, AdminError> {
        match self.find_site().await? {
            Site::Member(address, status) => {
                let address = address.to_owned();
                let cluster = status.cluster;
                Err(AdminError::AlreadyMember { address, cluster })
            }
            Site::Unassigned(address) => match restore_at(&self.links, address, &backup).await {
                Ok(result) => result.map_err(|denied| denied.at(address)),
                Err(error) => Err(outcome_unknown(error, address)),
            },
        }
    }
}

async fn backup_of(links: &Links, address: &str) -> Result<Result<Vec<u8>, Denied>, AttemptError> {
    let mut chunks = with_timeout(PART_TIMEOUT, stub(links, address)?.backup(())).await?;
    let mut bytes = Vec::new();
    loop {
        let chunk = tokio::time::timeout(PART_TIMEOUT, chunks.message());
        let Some(chunk) =
            chunk.await.map_err(|_| AttemptError::Failure(Failure::Unavailable))??
        else {
            return Ok(Ok(bytes));
        };
        match chunk {
            Ok(chunk) => bytes.extend_from_slice(&chunk),
            Err(denied) => return Ok(Err(denied)),
        }
    }
}

async fn restore_at(
    links: &Links,
    address: &str,
    backup: &[u8],
) -> Result<Result<Restored, Denied>, AttemptError> {
    let mut stub = stub(links, address)?;
    let (sender, chunks) = tokio::sync::mpsc::channel(4);
    let parts: Vec<_> = backup.chunks(CHUNK).map(<[u8]>::to_vec).collect();
    // Runs alongside the call, which is answered after the last part.
    let feed = async move {
        for part in parts {
            if sender.send(part.into()).await.is_err() {
                return;
            }
        }
    };
    let call = with_timeout(RESTORE_TIMEOUT, stub.restore(ReceiverStream::new(chunks)));
    let (reply, ()) = tokio::join!(call, feed);
    reply
}
