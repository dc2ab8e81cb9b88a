//! The credentials with which a node uses one volume, from staging to unstaging.
//!
//! They come from the secret of the request, or in exchange for the volume's ticket. Without either, the node has only its
//! own, which is enough in an insecure cluster.

use std::collections::BTreeMap;

use tonic::Status;
use torus_client::Failure;
use torus_client::credentials::request::Request;
use torus_client::credentials::{client_in, secret_file};
use torus_dial::Dial;
use torus_metadata::{Client, Command, MetadataService, Queries, Volume};
use uuid::Uuid;

use super::Node;
use super::notes::{Folder, Rights};
use crate::{Handles, KEY, TICKET};

/// The key of a node-stage secret.
const SECRET: &str = "credentials.pem";

/// Keeps what a request says about the rights to its volume.
pub(super) fn note(
    folder: &Folder,
    handle: &str,
    context: &BTreeMap<String, String>,
    secrets: &BTreeMap<String, String>,
) -> Result<(), Status> {
    let ticket = context.get(TICKET).map(|text| text.trim().parse()).transpose();
    let ticket =
        ticket.map_err(|_| Status::invalid_argument("the ticket of the volume is damaged"))?;
    if folder.read::<Rights>()?.is_none() {
        folder.write(&Rights { handle: handle.to_owned(), ticket, issued: None })?;
    }
    for (entry, file) in [(SECRET, folder.credentials()), (KEY, folder.key())] {
        secrets
            .get(entry)
            .map(|text| secret_file::write(&file, text))
            .transpose()
            .map_err(Failure::from)?;
    }
    Ok(())
}

impl Node {
    /// The metadata as the credentials for the volume show it. Gets these if there are none that are valid.
    pub(super) async fn meta(&self, folder: &Folder) -> Result<Client, Status> {
        let (rights, file) = (self.rights(folder)?, folder.credentials());
        if let Some(ticket) = rights.ticket.filter(|_| client_in(&file).is_err()) {
            let (id, volume) = (Uuid::new_v4(), self.id_of(&rights.handle).await?.get());
            let pem = self.cluster.obtain(&Request::Redeem { volume, ticket, id }).await?;
            folder.write(&Rights { issued: Some(id), ..rights })?;
            secret_file::write(&file, &pem).map_err(Failure::from)?;
        }
        self.meta_as_is(folder)
    }

    /// The same for a caller without the lock of the folder, who must not write there.
    pub(super) fn meta_as_is(&self, folder: &Folder) -> Result<Client, Status> {
        let file = folder.credentials();
        let dial =
            if file.exists() { Dial::with_credentials(client_in(&file)?) } else { Dial::default() };
        let addresses = self.cluster.addresses.iter().map(ToString::to_string);
        Ok(Client::over(dial, addresses).in_cluster_of(&self.cluster.admin))
    }

    /// The volume of a folder as it is now.
    pub(super) async fn volume(&self, folder: &Folder, meta: &Client) -> Result<Volume, Status> {
        let handle = self.rights(folder)?.handle;
        let found = meta.volume_by_id(self.id_of(&handle).await?).await.map_err(Failure::from)?;
        found
            .map(|(_, volume)| volume)
            .filter(|it| it.retired.is_none())
            .ok_or_else(|| no_volume(&handle))
    }

    /// Ends the credentials that a ticket has given. If the cluster does not answer, they expire.
    pub(super) async fn give_back(&self, folder: &Folder) -> Result<(), Status> {
        if let Some(id) = folder.read::<Rights>()?.and_then(|rights| rights.issued)
            && client_in(&folder.credentials()).is_ok()
            && let Err(error) =
                self.meta(folder).await?.execute(Command::RevokeCredentials(id)).await
        {
            tracing::warn!(volume = %folder, %id, %error, "cannot revoke the credentials");
        }
        Ok(())
    }

    fn rights(&self, folder: &Folder) -> Result<Rights, Status> {
        folder
            .read()?
            .ok_or_else(|| Status::not_found(format!("volume {folder} is not staged on this node")))
    }

    async fn id_of(&self, handle: &str) -> Result<torus_blockstore::VolumeId, Status> {
        let settings = self.cluster.query(Queries::settings).await?;
        settings
            .and_then(|(global, _)| Handles::of(global.cluster).volume(handle))
            .ok_or_else(|| no_volume(handle))
    }
}

fn no_volume(handle: &str) -> Status {
    Status::not_found(format!("the cluster has no volume {handle} that this node may use"))
}
