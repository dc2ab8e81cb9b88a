//! `torusctl volume`.

mod bisect;
mod convert;
mod create;
mod history;
mod losses;
mod resize;
mod set;
mod show;
mod transfer;
mod trash;

use std::path::Path;

use torus_client::cluster::Cluster;
use torus_client::records::volumes::VolumeResult;
use torus_client::size::NewSize;
use torus_client::volumes::history::chart::Extent;
use torus_client::volumes::operations;
use torus_client::volumes::warning::{Warned, WarningCode};
use torus_client::volumes::{changes, selection};
use torus_client::{Failure, checks};
use torus_metadata::Volume;

use crate::ctl::arguments::VolumeCommand;
use crate::ctl::progress::Progress;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &VolumeCommand) -> Result<Report, Failure> {
    match command {
        VolumeCommand::Create(volume) => create::empty(cluster, volume).await,
        VolumeCommand::List(filter) => show::list(cluster, filter).await,
        VolumeCommand::Info { name } => show::info(cluster, name).await,
        VolumeCommand::Repair { name } => losses::repair(cluster, name).await,
        VolumeCommand::CutLog { name } => losses::cut_log(cluster, name).await,
        VolumeCommand::AcknowledgeLoss { name } => losses::acknowledge(cluster, name).await,
        VolumeCommand::ForgetClient { names, batch } => {
            let job = async |volume: &Volume| forget_client(cluster, volume).await;
            batch.each("change", names, &batch.volumes(cluster, names).await?, job).await
        }
        VolumeCommand::Evict { name } => evict(cluster, name).await,
        VolumeCommand::Delete { names, force, now, when_unused, batch, missing } => {
            let found =
                missing.narrow(names, async |it| selection::volumes(cluster, it).await).await?;
            let job = async |volume: &Volume| match when_unused {
                true => trash::retire(cluster, volume).await,
                false => trash::delete(cluster, volume, *force, *now).await,
            };
            let all = async {
                batch.each("delete", names, &batch.volumes(cluster, &found).await?, job).await
            };
            missing.accept(all.await)
        }
        VolumeCommand::Undelete { names, to, id, batch } => {
            trash::undelete(cluster, names, to.as_deref(), *id, batch).await
        }
        VolumeCommand::Set(settings) => set::run(cluster, settings).await,
        VolumeCommand::Purge { names, batch, missing } => {
            missing.accept(trash::purge(cluster, names, batch, *missing).await)
        }
        VolumeCommand::Rename { name, to } => {
            let name = changes::rename(cluster, name, to).await?;
            let text = format!(
                "Renamed volume {name} to {to}. A program that has it open keeps using the old name.\n"
            );
            Ok(Report::new(text, VolumeResult::Renamed { renamed: &name, name: to }))
        }
        VolumeCommand::Resize { words, discard, rounding, limit, batch } => {
            let (names, size) = names_and_size(words)?;
            let job = async |volume: &Volume| {
                let size = size.applied_to(volume.size);
                resize::resize(cluster, volume, size, *rounding, *discard, limit.timeout).await
            };
            batch.each("resize", names, &batch.volumes(cluster, names).await?, job).await
        }
        VolumeCommand::SetKey { name, new_key_file } => {
            set_key(cluster, name, new_key_file.as_deref()).await
        }
        VolumeCommand::Clone(clone) => create::clone(cluster, clone).await,
        VolumeCommand::History { name, from, to, step } => {
            history::show(cluster, name, Extent { from: *from, to: *to, step: *step }).await
        }
        VolumeCommand::Bisect(arguments) => bisect::run(cluster, arguments).await,
        VolumeCommand::Rewind { names, to, shrink, batch } => {
            history::rewind(cluster, names, *to, *shrink, batch).await
        }
        VolumeCommand::Flatten { names, batch } => {
            let volumes = batch.volumes(cluster, names).await?;
            batch
                .each("flatten", names, &volumes, async |volume| flatten(cluster, volume).await)
                .await
        }
        VolumeCommand::Import { import, existing } => {
            transfer::import(cluster, import, *existing).await
        }
        VolumeCommand::Export(arguments) => transfer::export(cluster, arguments).await,
    }
}

async fn set_key(cluster: &Cluster, name: &str, file: Option<&Path>) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    changes::change_key(cluster, &volume, file).await?;
    let name = &volume.name;
    let text = format!(
        "Volume {name} has a new key. Programs that have it open keep working.\n\
         Its clones and older backups of the metadata still have the old one.\n"
    );
    Ok(Report::new(text, VolumeResult::KeyChanged { name }))
}

async fn forget_client(cluster: &Cluster, volume: &Volume) -> Result<Report, Failure> {
    let (name, has_changed) = (&volume.name, changes::forget_client(cluster, volume).await?);
    let text = match has_changed {
        true => format!("The lost client of volume {name} is no longer reported.\n"),
        false => format!("Volume {name} has lost no client.\n"),
    };
    Ok(Report::new(text, VolumeResult::Acknowledged { name }).with_changed(has_changed))
}

async fn evict(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let name = &volume.name;
    let owner = volume.user();
    let Warned { value: was_open, warnings } = operations::evict(cluster, &volume).await?;
    let text = match was_open {
        true => format!("Took volume {name} from {}.\n", owner.unwrap_or("its last client")),
        false => format!("No program has volume {name} open.\n"),
    };
    Ok(Report::new(text, VolumeResult::Evicted { name, evicted: owner }).with_warnings(warnings))
}

async fn flatten(cluster: &Cluster, volume: &Volume) -> Result<Report, Failure> {
    // Those before it may have taken hours.
    let volume = &cluster.volume(&volume.name).await?;
    let (name, progress) = (&volume.name, Progress::idle());
    let Warned { value: has_copied, warnings } =
        operations::flatten(cluster, volume, &progress).await?;
    let snapshots_share = warnings.iter().any(|it| it.code == WarningCode::SnapshotsNeedParent);
    let report = if has_copied {
        let seconds = progress.end().as_secs_f64();
        Report::new(
            format!("Volume {name} no longer shares data with its parent ({seconds:.1} s).\n"),
            VolumeResult::Flattened { flattened: name, seconds, snapshots_share },
        )
    } else {
        let text = match snapshots_share {
            true => String::new(),
            false => format!("Volume {name} shares no data with another volume.\n"),
        };
        Report::new(text, VolumeResult::WasFlat { flattened: name, seconds: 0 })
    };
    Ok(report.with_changed(has_copied).with_warnings(warnings))
}

fn names_and_size(words: &[String]) -> Result<(&[String], NewSize), Failure> {
    let Some((size, names @ [_, ..])) = words.split_last() else {
        return Err(Failure::usage("name the volume and its new size, like 'disk 20GiB'"));
    };
    selection::check_names(names)?;
    let size: NewSize = size.parse().map_err(Failure::usage)?;
    checks::volume_size(size.applied_to(0))?;
    Ok((names, size))
}
