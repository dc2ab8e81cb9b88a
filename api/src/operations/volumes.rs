//! Creates, shows and changes volumes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use torus_client::clock::Second;
use torus_client::metadata::Metadata;
use torus_client::name::{SnapshotName, Source, by_id};
use torus_client::records::VolumeRecord;
use torus_client::records::volumes::{ListedRecord, all_listed, shown};
use torus_client::size::Rounding;
use torus_client::volumes::creation::NewVolume;
use torus_client::volumes::layers::Layers;
use torus_client::volumes::operations::{self, Creation, Origin, SettingsChange, Shrinking};
use torus_client::volumes::settings::{self, SettingsRecord};
use torus_client::volumes::warning::{Warned, Warning, WarningsRecord};
use torus_client::volumes::{changes, deletion, losses, selection};
use torus_client::{Failure, checks};
use torus_metadata::Privilege::{VolumeOperator, Writer};
use torus_metadata::{Ring, Volume, VolumeState};

use super::WRITER_TIMEOUT;
use crate::call::Call;
use crate::input::{Empty, Name, Schedules, Settings, Size, inputs};
use crate::operation::{Operation, Versioned, get, patch, post};
use crate::paging::{filters, lists, passes};
use crate::task::Task;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/volumes", "list_volumes", "List the volumes").like("volume list").calls(list),
        post("/volumes", "create_volume", "Create a volume")
            .like("volume create")
            .needs(Writer)
            .calls(create),
        get("/volumes/{volume}", "get_volume", "Show a volume").like("volume info").shows(show),
        patch("/volumes/{volume}", "set_volume", "Change settings")
            .like("volume set")
            .needs(Writer)
            .calls(set),
        post("/volumes/{volume}/resize", "resize_volume", "Change the size")
            .like("volume resize")
            .needs(Writer)
            .calls(resize),
        post("/volumes/{volume}/rename", "rename_volume", "Change the name")
            .like("volume rename")
            .needs(VolumeOperator)
            .calls(rename),
        post("/volumes/{volume}/clone", "clone_volume", "Clone a volume or its snapshot")
            .like("volume clone")
            .needs(Writer)
            .calls(clone),
        post(
            "/volumes/{volume}/flatten",
            "flatten_volume",
            "Copy what a clone shares with its parent",
        )
        .like("volume flatten")
        .needs(VolumeOperator)
        .begins(flatten),
        post(
            "/volumes/{volume}/evict",
            "evict_volume",
            "Take a volume from the program that has it open",
        )
        .like("volume evict")
        .needs(Writer)
        .calls(evict),
    ]
}

inputs! {
    pub(super) struct OfVolume {
        pub(super) volume: Name,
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
        /// With `shrink`: also delete the data beyond it.
        #[serde(default)]
        discard: bool,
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

filters! {
    struct Filter {
        /// Only volumes with this label: `KEY` or `KEY=VALUE`.
        label: Option<String>,
        /// Only those whose names match, like `db-*`.
        name: Option<String>,
        /// Only those in this state, like `degraded`.
        state: Option<String>,
        /// Only those that a program has open, or only the others.
        in_use: Option<bool>,
    }
}

lists! {
    Volumes { volumes: ListedRecord }
}

impl Filter {
    fn apply(&self, volumes: &[Volume], metadata: &Metadata) -> Result<Volumes, Failure> {
        let states = VolumeState::ALL.map(VolumeState::name);
        if !states.iter().any(|state| passes(self.state.as_ref(), state)) {
            return Err(Failure::usage(format!("`state` is one of {}", states.join(", "))));
        }
        let chosen = volumes.iter().filter(|volume| {
            self.label.iter().all(|label| volume.has_label(label))
                && self.name.iter().all(|pattern| selection::matches(pattern, &volume.name))
                && self.in_use.is_none_or(|wanted| wanted == volume.user().is_some())
        });
        let mut records = all_listed(chosen, metadata);
        records.retain(|it| passes(self.state.as_ref(), it.state));
        Ok(self.paging().cut(records, |it| it.volume.id)?.into())
    }
}

impl Versioned for ListedRecord {
    fn version(&self) -> Value {
        let VolumeRecord { id, name, size, block_spec, settings, .. } = &self.volume;
        // A home that follows its client moves by itself.
        json!([id, name, size, block_spec, SettingsRecord { home_host: None, ..settings.clone() }])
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
    filter.apply(&metadata.volumes, &metadata)
}

/// It has the filters of the other volumes.
pub(super) fn list_trash() -> Operation {
    async fn list(call: &Call, filter: Filter, _: Empty) -> Result<Volumes, Failure> {
        filter
            .apply(&deletion::deleted(&call.cluster).await?, &Metadata::read(&call.cluster).await?)
    }
    get("/trash", "list_trash", "List the deleted volumes")
        .like("volume list --deleted")
        .calls(list)
}

async fn show(call: &Call, path: OfVolume, _: Empty) -> Result<ListedRecord, Failure> {
    let volume = path.find(call).await?;
    let metadata = Metadata::around(&call.cluster, &volume).await?;
    let loss = losses::describe(&call.cluster, &volume, &metadata).await?;
    Ok(ListedRecord { loss, ..shown(&volume, &metadata) })
}

async fn create(call: &Call, _: Empty, body: VolumeCreation) -> Result<VolumeChange, Failure> {
    let rounding = Rounding { exact_size: body.exact_size };
    checks::volume_name(&body.name.0).map_err(|it| it.in_field("name"))?;
    let size = body.size.bytes().and_then(|size| checks::rounded_size(size, rounding));
    let size = size.map_err(|it| it.in_field("size"))?;
    let new =
        NewVolume { name: body.name.0, size, settings: body.settings.unwrap_or_default().given };
    create_from(call, new, Origin::Empty(&Layers::default()), body.schedules).await
}

async fn clone(call: &Call, path: OfVolume, body: Cloning) -> Result<VolumeChange, Failure> {
    let source = match body.snapshot {
        // The sender may be in another time zone.
        Some(Name(time))
            if time.contains(':')
                && let Err(why) = Second::without_local_zone(&time) =>
        {
            return Err(Failure::usage(why));
        }
        Some(Name(snapshot)) => Source::Snapshot(SnapshotName { volume: path.volume.0, snapshot }),
        None => Source::Volume(path.volume.0),
    };
    let settings = body.settings.unwrap_or_default().given;
    let new = NewVolume { name: body.name.0, size: 0, settings };
    create_from(call, new, Origin::Clone(&source), body.schedules).await
}

async fn create_from(
    call: &Call,
    new: NewVolume,
    origin: Origin<'_>,
    schedules: Option<Schedules>,
) -> Result<VolumeChange, Failure> {
    let schedules = schedules.unwrap_or_default().parse(None)?;
    let ring = call.cluster.ring().await?;
    let creation = Creation { new, origin, schedules, may_exist: false };
    let Warned { value, warnings } = operations::create(&call.cluster, creation, call).await?;
    Ok(VolumeChange::new(value.has_changed, value.volume, &ring, warnings))
}

async fn set(call: &Call, path: OfVolume, body: Settings) -> Result<VolumeChange, Failure> {
    let before = path.find(call).await?;
    let ring = call.cluster.ring().await?;
    // Version 0.2.0 has promised that null changes nothing in plain JSON.
    let settings =
        if call.is_merge_patch { body.with_removals(&before.labels) } else { body.given };
    let change = SettingsChange::prepare(&call.cluster, settings).await?;
    let Warned { value: after, warnings } = change.apply(&call.cluster, &before).await?;
    Ok(VolumeChange::new(settings::differ(&before, &after), after, &ring, warnings))
}

async fn resize(call: &Call, path: OfVolume, body: Resizing) -> Result<VolumeChange, Failure> {
    let size = body.size.bytes().map_err(|it| it.in_field("size"))?;
    let before = path.find(call).await?;
    let rounding = Rounding { exact_size: body.exact_size };
    let ring = call.cluster.ring().await?;
    let shrinking = match (body.shrink, body.discard) {
        (false, _) => Shrinking::Refuse,
        (true, false) => Shrinking::IfUnused,
        (true, true) => Shrinking::Discard,
    };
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

async fn evict(call: &Call, path: OfVolume, _: Empty) -> Result<VolumeChange, Failure> {
    let (volume, ring) = (path.find(call).await?, call.cluster.ring().await?);
    let Warned { value: was_open, warnings } = operations::evict(&call.cluster, &volume).await?;
    Ok(VolumeChange::new(was_open, volume, &ring, warnings))
}

#[derive(Serialize, Deserialize)]
struct Flattening {
    volume: String,
    /// An earlier daemon may have ended the copy.
    was_shared: bool,
}

async fn flatten(call: &Call, path: OfVolume, _: Empty) -> Result<Flattening, Failure> {
    let volume = path.find(call).await?;
    let was_shared = volume.parent.is_some_and(|parent| parent.needed_by_head);
    Ok(Flattening { volume: by_id(&volume), was_shared })
}

impl Task for Flattening {
    type Result = VolumeChange;

    async fn finish(&self, call: &Call) -> Result<VolumeChange, Failure> {
        let (volume, ring) = (call.cluster.volume(&self.volume).await?, call.cluster.ring().await?);
        let Warned { value: has_copied, warnings } =
            operations::flatten(&call.cluster, &volume, call).await?;
        Ok(VolumeChange::new(has_copied || self.was_shared, volume, &ring, warnings))
    }
}
