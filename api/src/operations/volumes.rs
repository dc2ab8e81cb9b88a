//! Creates, shows and changes volumes.

use axum::http::Method;
use schemars::JsonSchema;
use serde::Serialize;
use torus_client::metadata::Metadata;
use torus_client::name::{SnapshotName, Source};
use torus_client::records::volumes::{ListedRecord, all_listed, shown};
use torus_client::size::Rounding;
use torus_client::volumes::creation::NewVolume;
use torus_client::volumes::layers::Layers;
use torus_client::volumes::operations::{self, Creation, Origin, SettingsChange, Shrinking};
use torus_client::volumes::settings::{self, SettingsRecord};
use torus_client::volumes::warning::{Warned, Warning, WarningsRecord};
use torus_client::volumes::{changes, losses};
use torus_client::{Failure, checks};
use torus_metadata::{Ring, Volume};

use super::WRITER_TIMEOUT;
use crate::input::{Empty, Name, Schedules, Settings, Size, inputs};
use crate::operation::{Call, Operation};

pub(super) fn all() -> Vec<Operation> {
    vec![
        Operation::new((Method::GET, "/volumes"), "list_volumes", "List the volumes", list),
        Operation::new((Method::POST, "/volumes"), "create_volume", "Create a volume", create),
        Operation::new((Method::GET, "/volumes/{volume}"), "get_volume", "Show a volume", show),
        Operation::new((Method::PATCH, "/volumes/{volume}"), "set_volume", "Change settings", set),
        Operation::new(
            (Method::POST, "/volumes/{volume}/resize"),
            "resize_volume",
            "Change the size",
            resize,
        ),
        Operation::new(
            (Method::POST, "/volumes/{volume}/rename"),
            "rename_volume",
            "Change the name",
            rename,
        ),
        Operation::new(
            (Method::POST, "/volumes/{volume}/clone"),
            "clone_volume",
            "Clone a volume or its snapshot",
            clone,
        ),
        Operation::new(
            (Method::POST, "/volumes/{volume}/flatten"),
            "flatten_volume",
            "Copy what a clone shares with its parent",
            flatten,
        ),
    ]
}

inputs! {
    pub(super) struct OfVolume {
        pub(super) volume: Name,
    }

    struct Filter {
        /// Only volumes with this label: `KEY` or `KEY=VALUE`.
        label: Option<String>,
    }

    struct VolumeCreation {
        name: Name,
        size: Size,
        /// Round the size up to whole sectors of 512 bytes, instead of 4 KiB.
        #[serde(default)]
        exact_size: bool,
        settings: Option<Settings>,
        schedules: Option<Schedules>,
    }

    struct Resizing {
        size: Size,
        /// Round the size up to whole sectors of 512 bytes, instead of 4 KiB.
        #[serde(default)]
        exact_size: bool,
        /// Allow a smaller size, if there is no data beyond it.
        #[serde(default)]
        shrink: bool,
    }

    struct Renaming {
        name: Name,
    }

    struct Cloning {
        name: Name,
        /// By default, the clone has the present content of the volume.
        snapshot: Option<Name>,
        settings: Option<Settings>,
        schedules: Option<Schedules>,
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Volumes {
    volumes: Vec<ListedRecord>,
}

impl Volumes {
    pub(super) fn of<'a>(
        volumes: impl IntoIterator<Item = &'a Volume>,
        metadata: &Metadata,
    ) -> Self {
        Self { volumes: all_listed(volumes, metadata) }
    }
}

/// A volume after a request.
#[derive(Serialize, JsonSchema)]
pub(super) struct VolumeChange {
    name: String,
    id: u64,
    size: u64,
    /// `false` if it was like this before.
    changed: bool,
    /// The number of copies.
    replication: u32,
    #[serde(flatten)]
    settings: SettingsRecord,
    #[serde(flatten)]
    warnings: WarningsRecord,
}

impl VolumeChange {
    /// The ring is read before the change, so that nothing can fail after it.
    pub(super) fn new(changed: bool, volume: Volume, ring: &Ring, warnings: Vec<Warning>) -> Self {
        Self {
            id: volume.id.get(),
            size: volume.size,
            changed,
            replication: volume.copies(ring),
            settings: settings::record(&volume),
            warnings: warnings.into(),
            name: volume.name,
        }
    }
}

impl OfVolume {
    pub(super) async fn find(&self, call: &Call) -> Result<Volume, Failure> {
        call.cluster.volume(&self.volume.0).await
    }
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<Volumes, Failure> {
    let metadata = Metadata::read(&call.cluster).await?;
    let has_label = |volume: &&Volume| filter.label.iter().all(|label| volume.has_label(label));
    Ok(Volumes::of(metadata.volumes.iter().filter(has_label), &metadata))
}

async fn show(call: &Call, path: OfVolume, _: Empty) -> Result<ListedRecord, Failure> {
    let (volume, metadata) = (path.find(call).await?, Metadata::read(&call.cluster).await?);
    let loss = losses::describe(&call.cluster, &volume, &metadata).await?;
    Ok(ListedRecord { loss, ..shown(&volume, &metadata) })
}

async fn create(call: &Call, _: Empty, body: VolumeCreation) -> Result<VolumeChange, Failure> {
    let rounding = Rounding { exact_size: body.exact_size };
    let size = checks::rounded_volume(&body.name.0, body.size.bytes()?, rounding)?;
    let new = NewVolume { name: body.name.0, size, settings: body.settings.unwrap_or_default().0 };
    create_from(call, new, Origin::Empty(&Layers::default()), body.schedules).await
}

async fn clone(call: &Call, path: OfVolume, body: Cloning) -> Result<VolumeChange, Failure> {
    let source = match body.snapshot {
        Some(Name(snapshot)) => Source::Snapshot(SnapshotName { volume: path.volume.0, snapshot }),
        None => Source::Volume(path.volume.0),
    };
    let settings = body.settings.unwrap_or_default().0;
    let new = NewVolume { name: body.name.0, size: 0, settings };
    create_from(call, new, Origin::Clone(&source), body.schedules).await
}

async fn create_from(
    call: &Call,
    new: NewVolume,
    origin: Origin<'_>,
    schedules: Option<Schedules>,
) -> Result<VolumeChange, Failure> {
    let schedules = schedules.unwrap_or_default().parse()?;
    let ring = call.cluster.ring().await?;
    let creation = Creation { new, origin, schedules, may_exist: false };
    let Warned { value, warnings } = operations::create(&call.cluster, creation, call).await?;
    Ok(VolumeChange::new(value.has_changed, value.volume, &ring, warnings))
}

async fn set(call: &Call, path: OfVolume, body: Settings) -> Result<VolumeChange, Failure> {
    let before = path.find(call).await?;
    let ring = call.cluster.ring().await?;
    let change = SettingsChange::prepare(&call.cluster, body.0).await?;
    let Warned { value: after, warnings } = change.apply(&call.cluster, &before).await?;
    Ok(VolumeChange::new(settings::differ(&before, &after), after, &ring, warnings))
}

async fn resize(call: &Call, path: OfVolume, body: Resizing) -> Result<VolumeChange, Failure> {
    let (size, before) = (body.size.bytes()?, path.find(call).await?);
    let rounding = Rounding { exact_size: body.exact_size };
    let ring = call.cluster.ring().await?;
    let shrinking = if body.shrink { Shrinking::IfUnused } else { Shrinking::Refuse };
    let Warned { value: after, warnings } =
        operations::resize(&call.cluster, &before, size, rounding, shrinking, WRITER_TIMEOUT, call)
            .await?;
    Ok(VolumeChange::new(after.size != before.size, after, &ring, warnings))
}

async fn rename(call: &Call, path: OfVolume, body: Renaming) -> Result<VolumeChange, Failure> {
    let ring = call.cluster.ring().await?;
    let former = changes::rename(&call.cluster, &path.volume.0, &body.name.0).await?;
    let volume = call.cluster.volume(&body.name.0).await?;
    Ok(VolumeChange::new(former != body.name.0, volume, &ring, Vec::new()))
}

async fn flatten(call: &Call, path: OfVolume, _: Empty) -> Result<VolumeChange, Failure> {
    let volume = path.find(call).await?;
    let ring = call.cluster.ring().await?;
    let Warned { value: has_copied, warnings } =
        operations::flatten(&call.cluster, &volume, call).await?;
    Ok(VolumeChange::new(has_copied, volume, &ring, warnings))
}
