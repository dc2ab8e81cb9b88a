//! `torusctl volume`.

mod convert;
mod set;
mod show;
mod transfer;
mod trash;

use std::path::Path;
use std::time::Duration;

use torus_client::cluster::Cluster;
use torus_client::name::Source;
use torus_client::records::volumes::VolumeResult;
use torus_client::size::Bytes;
use torus_client::volumes::changes::{self, Evicted};
use torus_client::volumes::creation::{self, NewVolume};
use torus_client::volumes::lineage::sharing_snapshots;
use torus_client::volumes::selection;
use torus_client::volumes::settings::Settings;
use torus_client::{Failure, checks, records};
use torus_metadata::Volume;

use crate::ctl::arguments::{CreateVolume, VolumeCommand};
use crate::ctl::batch::each;
use crate::ctl::progress::Progress;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &VolumeCommand) -> Result<Report, Failure> {
    match command {
        VolumeCommand::Create(volume) => create(cluster, volume).await,
        VolumeCommand::List(filter) => show::list(cluster, filter).await,
        VolumeCommand::Info { name } => show::info(cluster, name).await,
        VolumeCommand::Evict { name } => evict(cluster, name).await,
        VolumeCommand::Delete { names, when_unused: true, .. } => {
            let volumes = selection::volumes(cluster, names).await?;
            each(names, &volumes, async |volume| trash::retire(cluster, volume).await).await
        }
        VolumeCommand::Delete { names, force, now, .. } => {
            let volumes = selection::volumes(cluster, names).await?;
            each(names, &volumes, async |volume| trash::delete(cluster, volume, *force, *now).await)
                .await
        }
        VolumeCommand::Undelete { names, to, id } => {
            trash::undelete(cluster, names, to.as_deref(), *id).await
        }
        VolumeCommand::Set(settings) => set::run(cluster, settings).await,
        VolumeCommand::Purge { names } => trash::purge(cluster, names).await,
        VolumeCommand::Rename { name, to } => {
            let name = changes::rename(cluster, name, to).await?;
            let text = format!(
                "Renamed volume {name} to {to}. A program that has it open keeps using the old name.\n"
            );
            Ok(Report::new(text, VolumeResult::Renamed { renamed: &name, name: to }))
        }
        VolumeCommand::Resize { words, discard, limit } => {
            let (names, size) = names_and_size(words)?;
            let job = async |volume: &Volume| {
                resize(cluster, volume, size, *discard, limit.timeout).await
            };
            each(names, &selection::volumes(cluster, names).await?, job).await
        }
        VolumeCommand::SetKey { name, new_key_file } => {
            set_key(cluster, name, new_key_file.as_deref()).await
        }
        VolumeCommand::Clone { source, name, settings } => {
            clone(cluster, source, name, settings).await
        }
        VolumeCommand::Flatten { names } => {
            let volumes = selection::volumes(cluster, names).await?;
            each(names, &volumes, async |volume| flatten(cluster, volume).await).await
        }
        VolumeCommand::Import(arguments) => transfer::import(cluster, arguments).await,
        VolumeCommand::Export(arguments) => transfer::export(cluster, arguments).await,
    }
}

async fn create(cluster: &Cluster, arguments: &CreateVolume) -> Result<Report, Failure> {
    let CreateVolume { name, size, layers, settings } = arguments;
    let new = NewVolume {
        name: name.clone(),
        size: checks::volume(name, *size)?,
        settings: settings.all(),
    };
    let volume = creation::create(cluster, new, layers).await?;
    let text = format!("Created volume {name} of {}.\n", Bytes(volume.size));
    Ok(Report::new(text, records::volume(&volume, &[])).with_next_step(format!(
        "'torusblk nbdserve {name}' serves it to NBD clients, 'sudo torusblk attach {name}' makes it a \
         disk of this host."
    )))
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

async fn clone(
    cluster: &Cluster,
    source: &Source,
    name: &str,
    settings: &Settings,
) -> Result<Report, Failure> {
    let new = NewVolume { name: name.to_owned(), size: 0, settings: settings.all() };
    let clone = creation::clone(cluster, new, source, &Progress::idle()).await?;
    let what = if matches!(source, Source::Volume(_)) { "volume" } else { "snapshot" };
    let text = format!(
        "Created volume {name} of {} as a clone of {source}.\n\
         It shares data with that {what}; 'torusctl volume flatten {name}' copies the data, so \
         that the {what} can be deleted.\n",
        Bytes(clone.size),
    );
    Ok(Report::new(text, records::volume(&clone, &cluster.volumes().await?)))
}

async fn evict(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let name = &volume.name;
    let owner = volume.user();
    let taken = format!("Took volume {name} from {}.\n", owner.unwrap_or("its last client"));
    let text = match changes::evict(cluster, &volume).await? {
        Evicted::Nobody => format!("No program has volume {name} open.\n"),
        Evicted::Fenced => taken,
        Evicted::NotFenced(why) => format!(
            "{taken}The peers accept its writes until the volume is opened again: {}.\n",
            why.line()
        ),
    };
    Ok(Report::new(text, VolumeResult::Evicted { name, evicted: owner }))
}

async fn flatten(cluster: &Cluster, volume: &Volume) -> Result<Report, Failure> {
    // Those before it may have taken hours.
    let volume = &cluster.volume(&volume.name).await?;
    let (name, progress) = (&volume.name, Progress::idle());
    if !changes::flatten(cluster, volume, &progress).await? {
        let text = sharing_text(volume)
            .unwrap_or_else(|| format!("Volume {name} shares no data with another volume.\n"));
        return Ok(Report::new(text, VolumeResult::WasFlat { flattened: name, seconds: 0 }));
    }
    let seconds = progress.end().as_secs_f64();
    let mut text =
        format!("Volume {name} no longer shares data with its parent ({seconds:.1} s).\n");
    let sharing = sharing_text(&cluster.volume(name).await?);
    let snapshots_share = sharing.is_some();
    text += &sharing.unwrap_or_default();
    let json = VolumeResult::Flattened { flattened: name, seconds, snapshots_share };
    Ok(Report::new(text, json))
}

/// Names the snapshots of a flattened volume that still share data with its parent.
fn sharing_text(volume: &Volume) -> Option<String> {
    let names: Vec<String> = sharing_snapshots(volume).map(|name| name.to_string()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "Its snapshots still share data with the parent, which can be deleted after them: {}.\n",
            names.join(", ")
        )
    })
}

fn names_and_size(words: &[String]) -> Result<(&[String], u64), Failure> {
    let Some((size, names @ [_, ..])) = words.split_last() else {
        return Err(Failure::usage("name the volume and its new size, like 'disk 20GiB'"));
    };
    selection::check_names(names)?;
    Ok((names, checks::volume_size(size.parse().map_err(Failure::usage)?)?))
}

async fn resize(
    cluster: &Cluster,
    volume: &Volume,
    size: u64,
    discard: bool,
    limit: Duration,
) -> Result<Report, Failure> {
    let (name, former) = (&volume.name, volume.size);
    changes::resize(cluster, volume, size, discard, limit, &Progress::idle()).await?;
    let text = format!(
        "Resized volume {name} from {} to {}. NBD clients see the new size when they reconnect.\n",
        Bytes(former),
        Bytes(size),
    );
    Ok(Report::new(text, VolumeResult::Resized { name, size, former_size: former }))
}
