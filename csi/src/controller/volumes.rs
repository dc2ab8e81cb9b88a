//! Creates, grows and deletes volumes.
//!
//! One command creates a volume with all its settings, and with a label that says which request it answers. So there is
//! never half a volume, and a repeated request is told from another one with the same name.

use tonic::Status;
use torus_client::volumes::creation::{self, NewVolume};
use torus_client::volumes::deletion;
use torus_client::volumes::layers::Layers;
use torus_metadata::{Command, Queries, Volume, VolumeSetting};

use super::parameters::Parameters;
use super::{Controller, deleted};
use crate::wire::source::Kind;
use crate::{Sizes, TICKET, Usage, missing, names, required, signed, wire};

/// The label with the digest of the request.
const REQUEST: &str = "csi-request";

impl Controller {
    pub(super) async fn create_volume(
        &self,
        request: wire::NewVolume,
    ) -> Result<wire::VolumeEntry, Status> {
        let name = names::of_volume(required("name", &request.name)?);
        let (sizes, parameters) =
            (Sizes::of(request.size)?, Parameters::parse(&request.parameters)?);
        let source = request.source.as_ref().and_then(|source| source.kind.as_ref());
        let is_for_readers = Usage::check_all(&request.capabilities)?;
        if is_for_readers && source.is_none() {
            return Err(Status::invalid_argument(
                "ReadOnlyMany needs a dataSource: nobody could write the volume",
            ));
        }
        if !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument(
                "the driver has no mutable parameters; use a storage class",
            ));
        }
        let source_id = source.map_or("", |(Kind::Snapshot(it) | Kind::Volume(it))| &it.id);
        let digest = names::digest(&format!(
            "{} readers={is_for_readers} source={source_id}",
            parameters.essence()
        ));
        let handles = self.handles().await?;
        let _guard = self.names.lock(&name).await;
        let volume = match self.cluster.query(|meta| meta.volume_by_name(&name)).await? {
            Some(found)
                if found.labels.get(REQUEST) == Some(&digest) && sizes.contains(found.size) =>
            {
                found
            }
            Some(_) => {
                return Err(Status::already_exists(format!(
                    "volume {name} exists, with another size, source or class"
                )));
            }
            None => self.provision(&request.name, sizes, parameters, source, digest).await?,
        };
        let ticket = volume.tenancy.iter().map(|it| (TICKET.to_owned(), it.ticket.to_string()));
        let (size, id) = (signed(volume.size), handles.of_volume(volume.id));
        let volume = wire::Volume { size, id, context: ticket.collect(), source: request.source };
        Ok(wire::VolumeEntry { volume: Some(volume), status: None })
    }

    async fn provision(
        &self,
        name: &str,
        sizes: Sizes,
        Parameters { replication, limits, labels }: Parameters,
        source: Option<&Kind>,
        digest: String,
    ) -> Result<Volume, Status> {
        let source = match source {
            None => None,
            Some(Kind::Snapshot(handle)) => {
                let (volume, snapshot) = self.snapshot(&handle.id).await?;
                self.check_copies(&volume, replication).await?;
                Some((volume.id, snapshot))
            }
            Some(Kind::Volume(handle)) => {
                let id = self.id_of(&handle.id).await?;
                let _guard = self.volumes.lock(id).await;
                let volume = self.volume(id).await?;
                self.check_copies(&volume, replication).await?;
                sizes.choose(Some(volume.size))?;
                // An interrupted request may have taken it already.
                Some((id, self.take_once(&volume, &names::for_clone(name)).await?))
            }
        };
        let new = NewVolume {
            name: names::of_volume(name),
            size: sizes.choose(source.as_ref().map(|(_, snapshot)| snapshot.size))?,
            settings: [limits, labels, vec![VolumeSetting::Label(REQUEST.to_owned(), digest)]]
                .concat(),
        };
        let volume = match source {
            Some((volume, snapshot)) => {
                creation::clone_snapshot(&self.cluster, new, volume, snapshot.id).await?
            }
            None => {
                creation::create(&self.cluster, new, &Layers { replication, ..Layers::default() })
                    .await?
            }
        };
        tracing::info!(volume = volume.name, "created");
        Ok(volume)
    }

    /// A clone shares blocks with its source, so it has as many copies.
    async fn check_copies(&self, source: &Volume, wanted: Option<u32>) -> Result<(), Status> {
        let Some(wanted) = wanted else { return Ok(()) };
        let ring = self.cluster.query(|meta| meta.ring(None)).await?;
        match ring.map(|ring| source.copies(&ring)).filter(|copies| *copies != wanted) {
            Some(copies) => Err(Status::invalid_argument(format!(
                "the source has replication {copies}, and the class has {wanted}: use the class of the source"
            ))),
            None => Ok(()),
        }
    }

    /// The volume stays under another name for its snapshots and clones. Then it goes to the trash.
    pub(super) async fn delete_volume(&self, request: wire::Id) -> Result<wire::Nothing, Status> {
        let delete = async {
            let id = self.id_of(&request.id).await?;
            let _guard = self.volumes.lock(id).await;
            let volume = self.volume(id).await?;
            let kept = volume.snapshots.iter().filter(|it| names::is_requested(&it.name));
            let kept = kept.map(|snapshot| snapshot.id).collect();
            deletion::retire(&self.cluster, &volume, kept).await?;
            tracing::info!(volume = volume.name, "deleted");
            Ok(())
        };
        deleted(delete.await)
    }

    pub(super) async fn expand(&self, request: wire::Expansion) -> Result<wire::Expanded, Status> {
        required("volume ID", &request.volume)?;
        let sizes = Sizes::of(Some(request.size.ok_or_else(|| missing("capacity range"))?))?;
        let id = self.id_of(&request.volume).await?;
        let _guard = self.volumes.lock(id).await;
        let size = sizes.choose(Some(self.volume(id).await?.size))?;
        self.cluster
            .execute(Command::ResizeVolume { volume: id, epoch: None, size, request: None })
            .await?;
        // Also for a raw disk: the node checks that its pods see the new size.
        Ok(wire::Expanded { size: signed(size), needs_node: true })
    }

    pub(super) async fn validate(
        &self,
        request: wire::Validation,
    ) -> Result<wire::Validated, Status> {
        let wire::Validation { volume, capabilities } = request;
        required("volume ID", &volume)?;
        if capabilities.is_empty() {
            return Err(missing("volume capabilities"));
        }
        self.volume(self.id_of(&volume).await?).await?;
        Ok(match Usage::check_all(&capabilities) {
            Ok(_) => wire::Validated {
                confirmed: Some(wire::Confirmed { capabilities }),
                message: String::new(),
            },
            Err(status) => {
                wire::Validated { confirmed: None, message: status.message().to_owned() }
            }
        })
    }
}
