//! `torusctl volume import`: creates a volume from an image or a stream, or applies a stream of changes
//! to a volume.

mod convert;
mod fill;
mod image;
mod kind;
mod live;
mod new;
mod old;

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use convert::DiskImage;
use futures::future::ready;
use futures::{Stream, TryStreamExt, stream};
use image::{Image, Incoming};
use kind::{DiskFormat, Kind};
use new::New;
use old::Old;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::checks;
use torus_client::cluster::Cluster;
use torus_client::size::Bytes;
use torus_client::stream::{Chunk, Moment, StreamError};
use torus_client::volumes::content::{IN_FLIGHT, Tally};
use torus_client::volumes::layers::Layers;
use torus_client::volumes::opening::interrupted;
use torus_host::interrupt;
use torus_volume::{Error, Volume};

use crate::ctl::arguments::Import;
use crate::ctl::progress::Progress;
use crate::report::Report;

/// The first size of a volume if that of the image is not known.
const FIRST_SIZE: Bytes = Bytes(1 << 30);

/// The result of an import.
struct Imported {
    size: u64,
    tally: Tally,
    snapshot: Option<String>,
}

pub(super) async fn run(cluster: &Cluster, arguments: &Import) -> Result<Report, Failure> {
    if let Some(url) = live::address(&arguments.file) {
        return live::run(cluster, url, arguments).await;
    }
    if arguments.fill.rate.is_some() {
        return Err(Failure::usage("--rate is only for imports from an address"));
    }
    let stop = interrupt::token()?;
    let (path, format) = (arguments.file.clone(), arguments.format);
    // Opening a pipe blocks until somebody writes to it.
    let opening = tokio::task::spawn_blocking(move || Image::open(&path, format));
    let (kind, image) = stop.run_until_cancelled(opening).await.ok_or_else(interrupted)???;
    let progress = Progress::begin(format!("importing {}", arguments.name));
    let import = Job { cluster, arguments, progress: &progress, stop: &stop };
    let imported = match kind {
        Kind::Raw | Kind::Compressed { .. } | Kind::Archive(_) => import.image(image).await,
        Kind::Disk(format) => import.disk(format).await,
        Kind::Stream => {
            let stream = stop.run_until_cancelled(image.stream()).await;
            import.stream(stream.ok_or_else(interrupted)??).await
        }
    }?;
    Ok(report(&arguments.name, &imported, progress.end()))
}

fn report(name: &str, imported: &Imported, elapsed: Duration) -> Report {
    let mut json = imported.tally.facts(imported.size, elapsed);
    json["volume"] = name.into();
    json["snapshot"] = json!(imported.snapshot);
    let snapshot = imported.snapshot.as_ref().map(|snapshot| format!("@{snapshot}"));
    let (size, sentence) = (Bytes(imported.size), imported.tally.sentence(elapsed));
    let text = format!("Imported {name}{} of {size}: {sentence}.\n", snapshot.unwrap_or_default());
    Report::new(text, json)
}

struct Job<'a> {
    cluster: &'a Cluster,
    arguments: &'a Import,
    progress: &'a Progress,
    stop: &'a CancellationToken,
}

impl<'a> Job<'a> {
    /// Creates the volume that a full import fills.
    async fn create(&self, size: u64) -> Result<New<'a>, Failure> {
        if self.arguments.force {
            return Err(Failure::usage("--force is only for streams of changes"));
        }
        New::create(self.cluster, &self.arguments.name, size, &self.arguments.layers).await
    }

    async fn image(&self, image: Image) -> Result<Imported, Failure> {
        let known = size_of(image.size, self.arguments.size).map_err(Failure::usage)?;
        let size = checks::volume(&self.arguments.name, known.unwrap_or(FIRST_SIZE))?;
        let new = self.create(size).await?;
        let chunks = image.chunks(known.map(|_| size));
        let work = async |volume: &Volume| match known {
            Some(_) => {
                self.progress.expect(size);
                write(volume, chunks, self.progress).await.map(|tally| (size, tally))
            }
            None => write_and_grow(volume, chunks, self.progress).await,
        };
        let (size, tally) = new.fill(None, self.stop, work).await?;
        Ok(Imported { size, tally, snapshot: None })
    }

    async fn disk(&self, format: DiskFormat) -> Result<Imported, Failure> {
        let image = DiskImage::open(&self.arguments.file, format).await?;
        let size = size_of(Some(image.size), self.arguments.size).map_err(Failure::usage)?;
        let size = checks::volume(&self.arguments.name, size.unwrap_or(Bytes(image.size)))?;
        let new = self.create(size).await?;
        let work = async |name: &str| image.copy(self.cluster, name).await;
        let tally = new.fill_by_name(self.stop, work).await?;
        Ok(Imported { size, tally, snapshot: None })
    }

    async fn stream(&self, stream: Incoming) -> Result<Imported, Failure> {
        let Import { name, size, layers, force, .. } = self.arguments;
        if size.is_some() {
            return Err(Failure::usage("the stream has the size of the volume; leave out --size"));
        }
        let header = stream.header().clone();
        let name = &self.cluster.volume_name(name).await?;
        let size = checks::volume(name, Bytes(header.to.size))?;
        let to = Moment { size, ..header.to.clone() };
        self.progress.expect(size);
        let work = async |volume: &Volume| write(volume, chunks(stream), self.progress).await;
        let snapshot = (!to.name.is_empty()).then_some(&to);
        let tally = if header.from.is_none() {
            self.create(size).await?.fill(snapshot, self.stop, work).await?
        } else if *layers == Layers::default() {
            let old = Old::find(self.cluster, name, &header).await?;
            old.change(&to, *force, self.stop, work).await?
        } else {
            return Err(Failure::usage(
                "a stream of changes updates an existing volume; leave out --block-spec, \
                 --replication and --encrypt",
            ));
        };
        Ok(Imported { size, tally, snapshot: snapshot.map(|to| to.name.clone()) })
    }
}

/// The size of the volume for an image of `image` bytes; `None` if neither size is known.
fn size_of(image: Option<u64>, wanted: Option<Bytes>) -> Result<Option<Bytes>, String> {
    match (image, wanted) {
        (Some(image), Some(wanted)) if wanted.0 < image => Err(format!(
            "--size {wanted} is smaller than the image, which has {} ({image} bytes); leave out --size",
            Bytes(image)
        )),
        (Some(0), None) => {
            Err("the image is empty; set the size of the volume with --size".to_owned())
        }
        (image, wanted) => Ok(wanted.or(image.map(Bytes))),
    }
}

fn chunks(stream: Incoming) -> impl Stream<Item = Result<Chunk, StreamError>> {
    stream::try_unfold(stream, async |mut stream| {
        let chunk = stream.next().await?;
        Ok(chunk.map(|chunk| (chunk, stream)))
    })
}

/// Writes an image whose size is not known; the volume grows with it. Returns that size too.
async fn write_and_grow<E: Into<Failure>>(
    volume: &Volume,
    chunks: impl Stream<Item = Result<Chunk, E>>,
    progress: &Progress,
) -> Result<(u64, Tally), Failure> {
    let size = Cell::new(0);
    let chunks = chunks.map_err(Into::into).and_then(async |chunk: Chunk| {
        size.set(chunk.end());
        if chunk.end() > volume.size() {
            volume.resize(2 * chunk.end(), false).await?;
        }
        Ok::<_, Failure>(chunk)
    });
    let data = chunks.try_filter(|chunk| ready(matches!(chunk, Chunk::Data { .. })));
    let tally = write(volume, data, progress).await?;
    volume.resize(size.get(), false).await?;
    Ok((size.get(), tally))
}

/// Writes chunks, many at once.
async fn write<E: Into<Failure>>(
    volume: &Volume,
    chunks: impl Stream<Item = Result<Chunk, E>>,
    progress: &Progress,
) -> Result<Tally, Failure> {
    let written = chunks.map_err(Into::into).map_ok(async |chunk| {
        write_chunk(volume, &chunk).await?;
        Ok::<_, Failure>(chunk)
    });
    let mut written = pin!(written.try_buffer_unordered(IN_FLIGHT));
    let mut tally = Tally::default();
    while let Some(chunk) = written.try_next().await? {
        tally.count(&chunk);
        progress.reach(chunk.end());
    }
    Ok(tally)
}

async fn write_chunk(volume: &Volume, chunk: &Chunk) -> Result<(), Error> {
    match chunk {
        Chunk::Data { offset, data } => volume.write(*offset, data.clone(), false).await,
        Chunk::Zero { offset, length } => volume.write_zeroes(*offset, *length, false).await,
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(image: Option<u64>, wanted: Option<u64>, expected: Expect) {
        let size = size_of(image, wanted.map(Bytes));
        expected.assert_eq(&size.map_or_else(|error| error, |size| format!("{size:?}")));
    }

    #[test]
    fn the_size_is_that_of_the_image_or_more() {
        check(Some(5000), None, expect!["Some(Bytes(5000))"]);
        check(Some(5000), Some(1 << 20), expect!["Some(Bytes(1048576))"]);
        check(
            Some(5000),
            Some(4096),
            expect![
                "--size 4.0 KiB is smaller than the image, which has 4.9 KiB (5000 bytes); leave out --size"
            ],
        );
        check(Some(0), None, expect!["the image is empty; set the size of the volume with --size"]);
        check(Some(0), Some(4096), expect!["Some(Bytes(4096))"]);
        check(None, Some(4096), expect!["Some(Bytes(4096))"]);
        check(None, None, expect!["None"]);
    }

    #[test]
    fn an_import_is_reported_as_text_and_json() {
        let snapshot = Some("mon".to_owned());
        let imported = Imported { size: 10 << 30, tally: Tally(1 << 30), snapshot };
        let report = report("disk", &imported, Duration::from_secs(4));
        expect![[r#"
            Imported disk@mon of 10.0 GiB: 1.0 GiB of data in 4.0 s, 256 MiB/s.
        "#]]
        .assert_eq(&report.text);
        expect![[r#"{"bytes":1073741824,"holes":9663676416,"seconds":4.0,"size":10737418240,"snapshot":"mon","volume":"disk"}"#]].assert_eq(&report.json.to_string());
    }
}
