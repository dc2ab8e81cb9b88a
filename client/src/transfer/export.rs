//! Writes a volume or a snapshot to an image or a stream.

pub(crate) mod destination;

use std::error::Error;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use destination::Destination;
use futures::TryStreamExt;
use tokio::time::sleep;
use torus_metadata::{Command, FeatureLevel, SnapshotId, Volume as Metadata};
use torus_volume::{OpenError, Volume};

use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::name::{SnapshotName, Source, shown};
use crate::observer::Observer;
use crate::stream::{Header, Moment};
use crate::transfer::Format;
use crate::transfer::output_file::{NewFile, OutputPath};
use crate::volumes::content::{self, Tally};
use crate::volumes::opening::{abandon, interrupted, maintain, open_snapshot};
use crate::volumes::snapshots::second_of;
use crate::volumes::warning::Warned;
use crate::{Code, Failure};

/// How often to check that the volume is still ours.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct Export {
    #[arg(value_name = "VOLUME[@SNAPSHOT]")]
    pub source: Source,
    /// The file to write; - is standard output.
    pub file: PathBuf,
    /// An image, or a stream for 'volume import' [default: raw, or stream with --since]
    #[arg(long, value_enum)]
    pub format: Option<Format>,
    /// Write only what changed since this older snapshot, as a stream for 'volume import'.
    #[arg(long, value_name = "SNAPSHOT")]
    pub since: Option<String>,
    /// Replace the file if it exists.
    #[arg(long)]
    pub force: bool,
}

/// Returns the size of the volume, and how much data it has.
pub async fn run(
    cluster: &Cluster,
    arguments: &Export,
    observer: &dyn Observer,
) -> Result<(u64, Tally), Failure> {
    let mut plan = Selection::check(arguments).map_err(Failure::usage)?;
    let stop = observer.stop()?;
    // Checked before anything is opened.
    let place = OutputPath::check(&arguments.file, arguments.force)?;
    let volume = cluster.volume(plan.source.volume()).await?;
    let id = volume.id;
    plan.set_volume(volume.name.clone());
    let (header, snapshot) = plan.header(volume, observer)?;
    if cluster.check_level(FeatureLevel::AUDIT).await?.is_ok() {
        cluster.execute(Command::RecordExport(id, snapshot)).await?;
    }
    let connection = cluster.connect_for_blocks().await?;
    let opened = stop.run_until_cancelled(plan.open(&connection));
    let (to, from) = opened.await.ok_or_else(interrupted)??;
    observer.step(format!("exporting {}", plan.source));
    let writing = async {
        tokio::select! {
            written = write(&to, from.as_ref(), &plan, header, place, observer) => written,
            lost = lost(&to) => Err(match lost {
                torus_volume::Error::TakenOver { .. } => plan.in_use(&lost),
                lost => lost.into(),
            }),
        }
    };
    let written = stop.run_until_cancelled(writing).await;
    // Errors do not matter: nothing was written to the volume.
    abandon(&to).await;
    if let Some(from) = &from {
        abandon(from).await;
    }
    let (file, tally) = written.ok_or_else(interrupted)??;
    if let Some(file) = file {
        file.keep()?;
    }
    Ok((to.size(), tally))
}

/// What to export.
#[derive(Debug, PartialEq, Eq)]
struct Selection {
    source: Source,
    format: Format,
    /// The snapshot that the source is compared with.
    since: Option<SnapshotName>,
}

impl Selection {
    fn check(arguments: &Export) -> Result<Self, String> {
        let source = arguments.source.clone();
        let Some(since) = &arguments.since else {
            let format = arguments.format.unwrap_or(Format::Raw);
            return Ok(Self { source, format, since: None });
        };
        if arguments.format == Some(Format::Raw) {
            return Err("--since writes a stream, not an image; leave out --format raw".to_owned());
        }
        let Source::Snapshot(to) = &source else {
            return Err(format!(
                "--since compares two snapshots: run 'torusctl snapshot create {source}@NAME' and export \
                 {source}@NAME"
            ));
        };
        // VOLUME@SNAPSHOT is accepted too.
        let since = since.strip_prefix(&format!("{}@", to.volume)).unwrap_or(since);
        if since.is_empty() || since.contains('@') {
            let volume = &to.volume;
            return Err(format!("--since {} is not a snapshot of volume {volume}", shown(since)));
        }
        let since = SnapshotName { volume: to.volume.clone(), snapshot: since.to_owned() };
        Ok(Self { source, format: Format::Stream, since: Some(since) })
    }

    fn set_volume(&mut self, name: String) {
        if let Some(since) = &mut self.since {
            since.volume.clone_from(&name);
        }
        let (Source::Volume(volume) | Source::Snapshot(SnapshotName { volume, .. })) =
            &mut self.source;
        *volume = name;
    }

    /// The header of a stream, and the ID of the snapshot. Fails if a snapshot does not exist.
    fn header(
        &self,
        volume: Metadata,
        observer: &dyn Observer,
    ) -> Result<(Header, Option<SnapshotId>), Failure> {
        let Source::Snapshot(name) = &self.source else {
            let to = Moment { name: String::new(), created_ms: now_ms(), size: volume.size };
            return Ok((Header { volume: volume.name, to, from: None }, None));
        };
        let (to, snapshot) = moment(&volume, name, observer)?;
        let from = self.since.as_ref().map(|since| moment(&volume, since, observer)).transpose()?;
        if let Some((from, since)) = &from {
            let is_taken = |id| volume.snapshots.iter().any(|it| Some(it.id) == id);
            if since.is_none() || snapshot.is_none() {
                return Err(Failure::usage(
                    "--since compares two snapshots; 'torusctl snapshot create --as-of' makes one of a time",
                ));
            }
            let is_older = if is_taken(*since) && is_taken(snapshot) {
                *since < snapshot
            } else {
                from.created_ms < to.created_ms
            };
            if !is_older {
                return Err(Failure::usage(format!(
                    "{}@{} is not older than {name}",
                    volume.name, from.name
                )));
            }
        }
        Ok((Header { volume: volume.name, to, from: from.map(|(it, _)| it) }, snapshot))
    }

    async fn open(&self, connection: &Connection) -> Result<(Volume, Option<Volume>), Failure> {
        let to = match &self.source {
            Source::Snapshot(name) => open_snapshot(connection, name).await?,
            Source::Volume(name) => match maintain(connection, name).await {
                Err(error @ OpenError::InUse { .. }) => return Err(self.in_use(&error)),
                opened => opened?,
            },
        };
        let Some(since) = &self.since else { return Ok((to, None)) };
        match open_snapshot(connection, since).await {
            Ok(from) => Ok((to, Some(from))),
            Err(error) => {
                abandon(&to).await;
                Err(error.into())
            }
        }
    }

    /// The volume belongs to its client.
    fn in_use(&self, error: &dyn Error) -> Failure {
        let name = self.source.volume();
        Failure::new(Code::InUse, error.to_string()).with_hint(format!(
            "export a snapshot instead: run 'torusctl snapshot create {name}@NAME' \
             and export {name}@NAME"
        ))
    }
}

/// Describes a snapshot, with its ID, or a second. The size of that is known when it is open.
fn moment(
    volume: &Metadata,
    name: &SnapshotName,
    observer: &dyn Observer,
) -> Result<(Moment, Option<SnapshotId>), Failure> {
    if let Some(it) = volume.listed_snapshots().find(|it| it.name == name.snapshot) {
        return Ok((
            Moment { name: it.name.clone(), created_ms: it.created_ms, size: it.size },
            Some(it.id),
        ));
    }
    let Warned { value: second, warnings } = second_of(volume, name)?;
    warnings.into_iter().for_each(|it| observer.warn_of(it));
    Ok((Moment { name: String::new(), created_ms: second.ms(), size: 0 }, None))
}

/// Waits until the client of a volume takes it back. From then on, what is read here may be deleted.
async fn lost(volume: &Volume) -> torus_volume::Error {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(error) = volume.flush().await {
            return error;
        }
    }
}

async fn write(
    to: &Volume,
    from: Option<&Volume>,
    plan: &Selection,
    mut header: Header,
    place: OutputPath,
    observer: &dyn Observer,
) -> Result<(Option<NewFile>, Tally), Failure> {
    let size = to.size();
    observer.advance(0, size);
    header.to.size = size;
    let header = (plan.format == Format::Stream).then_some(header);
    let mut destination = Destination::begin(place, header, size).await?;
    let mut tally = Tally::default();
    let mut chunks = pin!(content::chunks(to, from));
    while let Some(batch) = chunks.try_next().await? {
        for chunk in batch {
            observer.advance(chunk.end(), size);
            if destination.write(&chunk).await? {
                tally.count(&chunk);
            }
        }
    }
    Ok((destination.end().await?, tally))
}

#[cfg(test)]
mod tests;
