//! Restores and imports: the peers fill a new volume, which can be used meanwhile.

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use torus_backup::Manifest;
use torus_client::backups::{self, Fill, jobs};
use torus_client::name::by_id;
use torus_client::size::Rounding;
use torus_client::transfer::Format;
use torus_client::transfer::import::{Import, live};
use torus_client::volumes::layers::Layers;
use torus_client::volumes::settings::{Compression, Tiers};
use torus_client::{Code, Failure};
use torus_metadata::Feed;
use torus_metadata::Privilege::VolumeAdmin;

use super::backups::{BackupList, OfBackup, chosen};
use super::stores::{OfStore, rate};
use crate::call::Call;
use crate::input::{Empty, Name, Size, inputs};
use crate::operation::{Operation, post};
use crate::task::Task;

pub(super) fn all() -> Vec<Operation> {
    vec![
        post(
            "/backups/{volume}/{backup}/restore",
            "restore_backup",
            "Create a volume from a backup",
        )
        .like("backup restore")
        .needs(VolumeAdmin)
        .begins(restore),
        post(
            "/stores/{store}/restore",
            "restore_backups",
            "Create many volumes from their backups",
        )
        .like("backup restore --all")
        .needs(VolumeAdmin)
        .begins(restore_many),
        post("/imports", "import_volume", "Create a volume from a raw image at an address")
            .like("volume import")
            .takes_secret()
            .begins(import),
    ]
}

inputs! {
    struct Restoring {
        /// Of the new volume; by default, the name in the backup.
        name: Option<Name>,
        /// End only when all data is copied, and not as soon as the volume can be used.
        #[serde(default)]
        wait: bool,
        /// The most that the peers copy in the background.
        bytes_per_second: Option<Size>,
    }

    struct RestoringMany {
        /// Volumes, backups like `db@2026-12-20`, or patterns like `db-*`. It needs these or `all`.
        #[serde(default)]
        names: Vec<String>,
        /// The newest backup of each volume that the cluster lacks.
        #[serde(default)]
        all: bool,
        /// Only backups that this cluster has made.
        origin: Option<Name>,
        /// Only say what would be restored.
        #[serde(default)]
        dry_run: bool,
        #[serde(default)]
        wait: bool,
        bytes_per_second: Option<Size>,
    }

    struct Importing {
        /// An `nbd://`, `http://` or `https://` address. The image must not change until it is copied.
        url: String,
        name: Name,
        /// By default, that of the image.
        size: Option<Size>,
        /// Import it as it is, even if it looks like another format.
        #[serde(default)]
        raw: bool,
        replication: Option<u32>,
        compress: Option<bool>,
        #[serde(default)]
        wait: bool,
        bytes_per_second: Option<Size>,
    }
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct RestoredBackups {
    backups: Vec<String>,
    warnings: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Imported {
    name: String,
    size: u64,
}

#[derive(Serialize, Deserialize)]
struct Filling<R> {
    volumes: Vec<String>,
    wait: bool,
    result: R,
}

impl<R> Filling<R> {
    async fn new(call: &Call, names: Vec<String>, wait: bool, result: R) -> Result<Self, Failure> {
        let mut volumes = Vec::new();
        for name in names {
            volumes.push(by_id(&call.cluster.volume(&name).await?));
        }
        Ok(Self { volumes, wait, result })
    }
}

impl<R: Clone + Serialize + DeserializeOwned + JsonSchema + 'static> Task for Filling<R> {
    type Result = R;

    async fn finish(&self, call: &Call) -> Result<R, Failure> {
        jobs::await_all_fills(&call.cluster, &self.volumes, self.wait, call).await?;
        Ok(self.result.clone())
    }

    async fn cancel(&self, call: &Call, force: bool) -> Result<(), Failure> {
        let mut volumes = call.cluster.volumes().await?;
        volumes.retain(|it| it.feed.is_some() && self.volumes.contains(&by_id(it)));
        if let Some(empty) = volumes.iter().find(|it| it.feed == Some(Feed::Preparing)) {
            let why = format!("volume {} has no data yet", empty.name);
            return Err(
                Failure::new(Code::WrongState, why).with_hint("delete it, which ends this job")
            );
        }
        jobs::check_no_other_backup(&call.cluster, &volumes, &[]).await?;
        for volume in jobs::cancellable(&call.cluster, volumes).await? {
            jobs::cancel(&call.cluster, volume.id, force).await?;
        }
        Ok(())
    }
}

async fn restore(
    call: &Call,
    path: OfBackup,
    body: Restoring,
) -> Result<Filling<BackupList>, Failure> {
    let (name, rate) = (body.name.map(|it| it.0), rate(body.bytes_per_second)?);
    let answer = backups::begin_restore(&call.cluster, &path.into(), name.as_ref(), rate).await?;
    let names = answer.backups.iter().map(|it| name.as_ref().unwrap_or(&it.volume.name).clone());
    Filling::new(call, names.collect(), body.wait, answer.into()).await
}

async fn restore_many(
    call: &Call,
    path: OfStore,
    body: RestoringMany,
) -> Result<Filling<RestoredBackups>, Failure> {
    if body.all != body.names.is_empty() {
        return Err(Failure::usage("the body needs either `names` or `all`"));
    }
    let wanted = chosen(body.names, Some(path.store.0), body.origin.map(|it| it.0));
    let answer = match body.dry_run {
        true => backups::to_restore(&call.cluster, &wanted, None).await?,
        false => {
            backups::begin_restore(&call.cluster, &wanted, None, rate(body.bytes_per_second)?)
                .await?
        }
    };
    let names = answer.backups.iter().filter(|_| !body.dry_run).map(|it| it.volume.name.clone());
    let backups = answer.backups.iter().map(Manifest::name).collect();
    let result = RestoredBackups { backups, warnings: answer.warnings };
    Filling::new(call, names.collect(), body.wait, result).await
}

async fn import(call: &Call, _: Empty, body: Importing) -> Result<Filling<Imported>, Failure> {
    let Importing { url, name: Name(name), replication, wait, .. } = body;
    let arguments = Import {
        file: url.clone().into(),
        name: name.clone(),
        size: body.size.map(Size::bytes).transpose()?,
        rounding: Rounding::default(),
        length: None,
        format: body.raw.then_some(Format::Raw),
        layers: Layers { replication, ..Layers::default() },
        compression: Compression(body.compress),
        tiers: Tiers::default(),
        force: false,
        fill: Fill { wait: false, rate: rate(body.bytes_per_second)? },
    };
    let size = live::run(&call.cluster, &url, &arguments, call).await?;
    Filling::new(call, vec![name.clone()], wait, Imported { name, size }).await
}
