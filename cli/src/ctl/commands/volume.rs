//! `torusctl volume`.

mod clone;
mod evict;
mod export;
mod import;
mod set;
mod show;
mod trash;

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use torus_client::checks;
use torus_client::cluster::Cluster;
use torus_client::records;
use torus_client::size::Bytes;
use torus_client::volume_key;
use torus_client::volumes::selection::{self};
use torus_client::volumes::writers::perform;
use torus_client::volumes::{creation, sharing_snapshots};
use torus_client::{Code, Failure};
use torus_host::interrupt;
use torus_metadata::{Command, Error, Outcome, Task, Volume};
use torus_volume::change_secret;

use crate::ctl::arguments::{NewVolume, VolumeCommand};
use crate::ctl::batch::each;
use crate::ctl::progress::Progress;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &VolumeCommand) -> Result<Report, Failure> {
    match command {
        VolumeCommand::Create(volume) => create(cluster, volume).await,
        VolumeCommand::List(filter) => show::list(cluster, filter).await,
        VolumeCommand::Info { name } => show::info(cluster, name).await,
        VolumeCommand::Evict { name } => evict::run(cluster, name).await,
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
            checks::volume_name(to)?;
            let name = cluster.volume_name(name).await?;
            let rename = Command::RenameVolume { name: name.clone(), to: to.clone() };
            cluster.execute(rename).await?;
            let text = format!(
                "Renamed volume {name} to {to}. A program that has it open keeps using the old name.\n"
            );
            Ok(Report::new(text, json!({ "renamed": name, "name": to })))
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
        VolumeCommand::Clone { source, name } => clone::run(cluster, source, name).await,
        VolumeCommand::Flatten { names } => {
            let volumes = selection::volumes(cluster, names).await?;
            each(names, &volumes, async |volume| flatten(cluster, &volume.name).await).await
        }
        VolumeCommand::Import(arguments) => import::run(cluster, arguments).await,
        VolumeCommand::Export(arguments) => export::run(cluster, arguments).await,
    }
}

async fn create(cluster: &Cluster, volume: &NewVolume) -> Result<Report, Failure> {
    let size = checks::volume(&volume.name, volume.size)?;
    let create = creation(cluster, &volume.name, size, &volume.layers).await?;
    let volume = execute(cluster, create).await?;
    let text = format!(
        "Created volume {name} of {size}.\n\
         Next: 'torusblk nbdserve {name}' serves it to NBD clients, 'sudo torusblk attach \
         {name}' makes it a disk of this host.\n",
        name = volume.name,
        size = Bytes(volume.size),
    );
    Ok(Report::new(text, records::volume(&volume, &[])))
}

async fn set_key(cluster: &Cluster, name: &str, file: Option<&Path>) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let name = &volume.name;
    let Some(former) = volume.key else {
        return Err(Failure::new(Code::WrongState, format!("volume {name} is not encrypted"))
            .with_hint("only new volumes can be, with --encrypt"));
    };
    // Before the user is asked for the new one.
    let (secret, _) = volume_key::open(name, &former)?;
    let key = change_secret(&former, &secret, &volume_key::replacement(name, file)?)?;
    let (volume, former) = (volume.id, former.salt);
    cluster.execute(Command::ChangeVolumeKey { volume, former, key }).await?;
    let text = format!(
        "Volume {name} has a new key. Programs that have it open go on.\n\
         Its clones and older backups of the metadata still have the old one.\n"
    );
    Ok(Report::new(text, json!({ "name": name })))
}

/// Executes a command that returns a volume.
async fn execute(cluster: &Cluster, command: Command) -> Result<Volume, Failure> {
    match cluster.execute(command).await?.outcome {
        Outcome::Volume(volume) => Ok(volume),
        _ => Err(Error::Protocol { what: "a new volume" }.into()),
    }
}

async fn flatten(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    if !volume.parent.is_some_and(|parent| parent.needed_by_head) {
        let sentence = match sharing_text(&volume) {
            Some(text) => text,
            None => format!("Volume {name} shares no data with another volume.\n"),
        };
        return Ok(Report::new(sentence, json!({ "flattened": name, "seconds": 0 })));
    }
    let stop = interrupt::token()?;
    let progress = Progress::begin(format!("flattening {name}"));
    // Copying takes as long as it takes.
    let names = [name.to_owned()];
    perform(cluster, &names, &Task::Flatten, Duration::MAX, &stop).await?;
    let seconds = progress.end().as_secs_f64();
    let mut text =
        format!("Volume {name} no longer shares data with its parent ({seconds:.1} s).\n");
    let sharing = sharing_text(&cluster.volume(name).await?);
    let snapshots_share = sharing.is_some();
    text += &sharing.unwrap_or_default();
    let json = json!({ "flattened": name, "seconds": seconds, "snapshots_share": snapshots_share });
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
    if size != former {
        let (names, task) = ([name.to_owned()], Task::Resize { size, discard });
        perform(cluster, &names, &task, limit, &interrupt::token()?).await?;
    }
    let text = format!(
        "Resized volume {name} from {} to {}. NBD clients see the new size when they reconnect.\n",
        Bytes(former),
        Bytes(size),
    );
    Ok(Report::new(text, json!({ "name": name, "size": size, "former_size": former })))
}
