//! Creates, shows and changes volumes.

use axum::http::Method;
use schemars::JsonSchema;
use serde::Serialize;
use torus_client::metadata::Metadata;
use torus_client::name::{SnapshotName, Source};
use torus_client::records::volumes::{ListedRecord, listed};
use torus_client::size::Bytes;
use torus_client::volumes::changes;
use torus_client::volumes::creation::{self, NewVolume};
use torus_client::volumes::layers::Layers;
use torus_client::volumes::settings::{self, SettingsRecord};
use torus_client::{Code, Failure, checks};
use torus_metadata::Volume;

use super::WRITER_TIMEOUT;
use crate::input::{Empty, Name, Settings, Size, inputs};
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
        settings: Option<Settings>,
    }

    struct Resizing {
        size: Size,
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
        Self { volumes: volumes.into_iter().map(|it| listed(it, metadata)).collect() }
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
    #[serde(flatten)]
    settings: SettingsRecord,
}

impl VolumeChange {
    pub(super) fn new(changed: bool, volume: Volume) -> Self {
        Self {
            id: volume.id.get(),
            size: volume.size,
            changed,
            settings: settings::record(&volume),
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
    Ok(listed(&path.find(call).await?, &Metadata::read(&call.cluster).await?))
}

async fn create(call: &Call, _: Empty, body: VolumeCreation) -> Result<VolumeChange, Failure> {
    let size = checks::volume(&body.name.0, body.size.bytes()?)?;
    let new = NewVolume { name: body.name.0, size, settings: body.settings.unwrap_or_default().0 };
    Ok(VolumeChange::new(true, creation::create(&call.cluster, new, &Layers::default()).await?))
}

async fn set(call: &Call, path: OfVolume, body: Settings) -> Result<VolumeChange, Failure> {
    let before = path.find(call).await?;
    let after = changes::change_settings(&call.cluster, &before, body.0).await?;
    Ok(VolumeChange::new(settings::differ(&before, &after), after))
}

async fn resize(call: &Call, path: OfVolume, body: Resizing) -> Result<VolumeChange, Failure> {
    let (size, volume) = (checks::volume_size(body.size.bytes()?)?, path.find(call).await?);
    if size < volume.size && !body.shrink {
        let why = format!(
            "volume {} has {}, and shrinking it can damage its file system",
            volume.name,
            Bytes(volume.size)
        );
        return Err(Failure::new(Code::Unsafe, why).with_hint(
            "choose a larger size; to shrink it, use torusctl or the API's field 'shrink'",
        ));
    }
    changes::resize(&call.cluster, &volume, size, false, WRITER_TIMEOUT, call).await?;
    Ok(VolumeChange::new(size != volume.size, Volume { size, ..volume }))
}

async fn rename(call: &Call, path: OfVolume, body: Renaming) -> Result<VolumeChange, Failure> {
    let former = changes::rename(&call.cluster, &path.volume.0, &body.name.0).await?;
    Ok(VolumeChange::new(former != body.name.0, call.cluster.volume(&body.name.0).await?))
}

async fn clone(call: &Call, path: OfVolume, body: Cloning) -> Result<VolumeChange, Failure> {
    let source = match body.snapshot {
        Some(Name(snapshot)) => Source::Snapshot(SnapshotName { volume: path.volume.0, snapshot }),
        None => Source::Volume(path.volume.0),
    };
    let new =
        NewVolume { name: body.name.0, size: 0, settings: body.settings.unwrap_or_default().0 };
    Ok(VolumeChange::new(true, creation::clone(&call.cluster, new, &source, call).await?))
}

async fn flatten(call: &Call, path: OfVolume, _: Empty) -> Result<VolumeChange, Failure> {
    let volume = path.find(call).await?;
    Ok(VolumeChange::new(changes::flatten(&call.cluster, &volume, call).await?, volume))
}
