//! Creates, grows and deletes volumes.
//!
//! One command creates a volume with all its settings, and with a label that says which request it answers. So there is
//! never half a volume, and a repeated request is told from another one with the same name.

use reqwest::Method;
use tonic::Status;
use torus_blockstore::VolumeId;
use torus_client::backups::schedules::{NewSchedules, propose};
use torus_client::clock::Second;
use torus_client::text::count;
use torus_client::volumes::creation::NewVolume;
use torus_client::volumes::deletion;
use torus_client::volumes::history::Ordered;
use torus_client::volumes::layers::Layers;
use torus_client::volumes::operations::{self, Created, Creation, Origin};
use torus_client::volumes::rules::too_few_hosts;
use torus_client::volumes::warning::Warned;
use torus_metadata::{Command, FeatureLevel, HomePolicy, Queries, Snapshot, Volume, VolumeSetting};

use super::api::Api;
use super::parameters::{ADDED, Parameters, attributes};
use super::{Controller, deleted, log_warnings};
use crate::wire::source::Kind;
use crate::{
    FileSystem, KEY, Sizes, TICKET, Usage, claims, missing, names, required, signed, wire,
};

/// The label with the digest of the request.
const REQUEST: &str = "csi-request";
/// The annotation of a claim that is to have the content which its source had at that time.
const AS_OF: &str = "csi.torus/as-of";

impl Controller {
    pub(super) async fn create_volume(
        &self,
        request: wire::NewVolume,
    ) -> Result<wire::VolumeEntry, Status> {
        let name = names::of_volume(required("name", &request.name)?);
        let (sizes, mut parameters) =
            (Sizes::of(request.size)?, Parameters::parse(&request.parameters)?);
        let source = request.source.as_ref().and_then(|source| source.kind.as_ref());
        let is_for_readers = Usage::check_all(&request.capabilities)?;
        if is_for_readers && source.is_none() {
            return Err(Status::invalid_argument(
                "ReadOnlyMany needs a dataSource: nobody could write the volume",
            ));
        }
        // They come last, and so win over those of the storage class.
        parameters.limits.extend(attributes(&request.mutable_parameters)?);
        let source_id = source.map_or("", |(Kind::Snapshot(it) | Kind::Volume(it))| &it.id);
        let digest = names::digest(&format!(
            "{} readers={is_for_readers} source={source_id}",
            parameters.essence()
        ));
        let (handles, schedules) = (self.handles().await?, parameters.schedules.clone());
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
            None => {
                propose(&self.cluster, None, &schedules)
                    .await
                    .map_err(|it| Status::failed_precondition(it.line()))?;
                parameters.labels.extend(claims::labels_of(&request.capabilities)?);
                parameters.labels.push(VolumeSetting::Label(REQUEST.to_owned(), digest));
                self.provision(&request, sizes, parameters, source).await?
            }
        };
        if volume.replay().is_some() {
            let made = Ordered::of_clone(&volume).finish(&self.cluster, &()).await;
            made.map_err(|it| Status::unavailable(it.line()))?;
        }
        // After a final status, the provisioner would take the volume for not created.
        propose(&self.cluster, Some(volume.id), &schedules)
            .await
            .map_err(|it| Status::unavailable(it.line()))?;
        let ticket = volume.tenancy.iter().map(|it| (TICKET.to_owned(), it.ticket.to_string()));
        let (size, id) = (signed(volume.size), handles.of_volume(volume.id));
        let volume = wire::Volume { size, id, context: ticket.collect(), source: request.source };
        Ok(wire::VolumeEntry { volume: Some(volume), status: None })
    }

    async fn provision(
        &self,
        request: &wire::NewVolume,
        sizes: Sizes,
        parameters: Parameters,
        source: Option<&Kind>,
    ) -> Result<Volume, Status> {
        let (name, mut settings) = (
            names::of_volume(&request.name),
            [&parameters.limits[..], &parameters.labels].concat(),
        );
        // Otherwise it would fail with any host. The parameter of the class comes later, and wins.
        if parameters.replication == Some(1)
            && self.cluster.query(Queries::level).await? >= FeatureLevel::ROOM
        {
            settings.insert(0, VolumeSetting::Home(HomePolicy::Follow));
        }
        let layers = Layers { replication: parameters.replication, ..Layers::default() };
        let past = self.past_of(source, request, &parameters).await?;
        let (size, origin) = match (source, &past) {
            (_, Some((volume, second))) => {
                (sizes.choose(Some(volume.size))?, Origin::AsOf(volume, *second))
            }
            (Some(source), None) => {
                let (volume, snapshot) =
                    self.snapshot_of(source, &request.name, sizes, &parameters).await?;
                (sizes.choose(Some(snapshot.size))?, Origin::Snapshot(volume, snapshot.id))
            }
            (None, None) => {
                let usage = Usage::of(request.capabilities.first(), FileSystem::default())?;
                let size = usage
                    .file_system
                    .map_or(sizes, |(kind, _)| sizes.fitting(kind))
                    .choose(None)?;
                self.check_hosts(&parameters).await?;
                (size, empty(&layers, &parameters, request.secrets.get(KEY))?)
            }
        };
        // The schedules follow apart, as a repeated request needs them too.
        let (new, schedules) = (NewVolume { name, size, settings }, NewSchedules::default());
        let creation = Creation { new, origin, schedules, may_exist: false };
        let Warned { value: Created { volume, .. }, warnings } =
            operations::create(&self.cluster, creation, &()).await?;
        tracing::info!(volume = volume.name, "created");
        log_warnings(&volume, warnings);
        Ok(volume)
    }

    /// A warning would not reach the owner of a claim, so a class with too many copies is refused.
    async fn check_hosts(&self, class: &Parameters) -> Result<(), Status> {
        let Some(copies) = class.replication else { return Ok(()) };
        let Some(hosts) = too_few_hosts(copies, &self.cluster.ring().await?) else { return Ok(()) };
        let hosts = count(hosts, "host");
        Err(Status::failed_precondition(format!(
            "the class has replication {copies}, but Torus stores blocks on {hosts}: use a class with fewer copies"
        )))
    }

    /// The source and the second, if the claim asks for a time. The provisioner does not pass its annotations on.
    async fn past_of(
        &self,
        source: Option<&Kind>,
        request: &wire::NewVolume,
        class: &Parameters,
    ) -> Result<Option<(Volume, Second)>, Status> {
        let [namespace, name] =
            ["namespace", "name"].map(|key| request.parameters.get(&format!("{ADDED}pvc/{key}")));
        let (Some(namespace), Some(name), Some(api)) = (namespace, name, Api::of_pod()?) else {
            return Ok(None);
        };
        let claim = api
            .request(
                Method::GET,
                &format!("namespaces/{namespace}/persistentvolumeclaims/{name}"),
                None,
            )
            .await;
        let claim = claim.map_err(|it| Status::unavailable(it.line()))?;
        let Some(time) = claim["metadata"]["annotations"][AS_OF].as_str() else { return Ok(None) };
        let wrong = |why: &str| {
            Status::invalid_argument(format!("the annotation {AS_OF} is {time:?}: {why}"))
        };
        let Some(Kind::Volume(handle)) = source else {
            return Err(wrong("the dataSource must be a claim"));
        };
        let second = Second::without_local_zone(time).map_err(|why| wrong(&why))?;
        let volume = self.volume(self.id_of(&handle.id).await?).await?;
        self.check_source(&volume, class).await?;
        Ok(Some((volume, second)))
    }

    /// The snapshot that the clone with this name is made of.
    async fn snapshot_of(
        &self,
        source: &Kind,
        name: &str,
        sizes: Sizes,
        class: &Parameters,
    ) -> Result<(VolumeId, Snapshot), Status> {
        match source {
            Kind::Snapshot(handle) => {
                let (volume, snapshot) = self.snapshot(&handle.id).await?;
                self.check_source(&volume, class).await?;
                Ok((volume.id, snapshot))
            }
            Kind::Volume(handle) => {
                let id = self.id_of(&handle.id).await?;
                let _guard = self.volumes.lock(id).await;
                let volume = self.volume(id).await?;
                self.check_source(&volume, class).await?;
                sizes.choose(Some(volume.size))?;
                // An interrupted request may have taken it already.
                Ok((id, self.take_once(&volume, &names::for_clone(name)).await?))
            }
        }
    }

    /// A clone shares blocks with its source, so it has as many copies, and the same key.
    async fn check_source(&self, source: &Volume, class: &Parameters) -> Result<(), Status> {
        if source.key.is_some() != class.is_encrypted {
            return Err(Status::invalid_argument(
                "only one of the source and the class is encrypted: use the class of the source",
            ));
        }
        let Some(wanted) = class.replication else { return Ok(()) };
        let ring = self.cluster.query(|meta| meta.ring(None)).await?;
        // An operator may have changed the copies of the source since.
        let ring = ring.filter(|ring| source.original_layout(ring).copies != wanted);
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
            let mut volume = self.volume(id).await?;
            // Its node cannot unmount it while writes wait, and only this would make room for them.
            if volume.lock.is_some()
                && !self.without_space(std::slice::from_ref(&volume)).await?.is_empty()
            {
                self.evict(&volume).await?;
                volume = self.volume(id).await?;
            }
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

fn empty<'a>(
    layers: &'a Layers,
    class: &Parameters,
    key: Option<&String>,
) -> Result<Origin<'a>, Status> {
    match (class.is_encrypted, key) {
        (false, _) => Ok(Origin::Empty(layers)),
        (true, Some(key)) => Ok(Origin::Encrypted(layers, key.clone().into())),
        (true, None) => Err(Status::invalid_argument(format!(
            "an encrypted class needs the parameters csi.storage.k8s.io/provisioner-secret-name \
             and -namespace, for a secret with the entry {KEY:?}"
        ))),
    }
}
