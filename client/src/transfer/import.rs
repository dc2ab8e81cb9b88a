//! Creates a volume from an image or a stream, or applies a stream of changes
//! to a volume.

mod fill;
mod image;
mod kind;
pub mod live;
mod new;
mod old;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::pin::pin;

use clap::Args;
use futures::future::ready;
use futures::{Stream, TryStreamExt, stream};
use image::{Image, Incoming};
pub use kind::DiskFormat;
use kind::Kind;
use new::New;
use old::Old;
use tokio_util::sync::CancellationToken;
use torus_volume::{Error, Volume};

use super::Format;
use crate::Failure;
use crate::backups::Fill;
use crate::checks;
use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::size::{Bytes, Rounding};
use crate::stream::{Chunk, Moment, StreamError};
use crate::volumes::content::{IN_FLIGHT, Tally};
use crate::volumes::layers::Layers;
use crate::volumes::opening::interrupted;
use crate::volumes::rules;
use crate::volumes::settings::{Compression, Tiers};
use crate::volumes::warning::Warning;

/// The first size of a volume if that of the image is not known.
const FIRST_SIZE: u64 = 1 << 30;

#[derive(Debug, Args)]
pub struct Import {
    /// A raw, qcow2, VMDK, VHD, VHDX or VDI image, a block device, or a stream of 'volume export'; - is
    /// standard input. The cluster copies a raw image at an nbd://, http:// or https:// address while the volume is in use.
    pub file: PathBuf,
    /// The new volume; for a stream of changes, the volume to update.
    #[arg(value_name = "VOLUME")]
    pub name: String,
    /// The size of the volume, rounded up to a multiple of 4 KiB [default: that of the image]
    #[arg(long)]
    pub size: Option<Bytes>,
    #[command(flatten)]
    pub rounding: Rounding,
    /// The length of a raw image. If a pipe ends sooner or later, no volume is created.
    #[arg(long, value_name = "SIZE")]
    pub length: Option<Bytes>,
    /// The format of the file; raw imports any file as it is [default: detected]
    #[arg(long, value_enum)]
    pub format: Option<Format>,
    #[command(flatten)]
    pub layers: Layers,
    #[command(flatten)]
    pub compression: Compression,
    #[command(flatten)]
    pub tiers: Tiers,
    /// For a stream of changes: first reset the volume to the snapshot that they are based on.
    #[arg(long)]
    pub force: bool,
    #[command(flatten, next_help_heading = "Options for an address")]
    pub fill: Fill,
}

impl Import {
    fn checked_size(&self, size: Bytes) -> Result<u64, Failure> {
        checks::rounded_volume(&self.name, size, self.rounding)
    }
}

/// The result of an import.
#[derive(Debug)]
pub struct Imported {
    pub size: u64,
    pub tally: Tally,
    pub snapshot: Option<String>,
}

/// An image of a virtual machine that another program converts. It needs an NBD server, which this crate lacks.
pub trait Converter: Sized {
    fn open(path: &Path, format: DiskFormat) -> impl Future<Output = Result<Self, Failure>>;

    /// Bytes of the disk in the image.
    fn size(&self) -> u64;

    /// Copies the disk to a volume, which must be empty.
    fn copy(&self, cluster: &Cluster, volume: &str)
    -> impl Future<Output = Result<Tally, Failure>>;
}

/// Imports a file or a pipe.
pub async fn run<C: Converter>(
    cluster: &Cluster,
    arguments: &Import,
    observer: &dyn Observer,
) -> Result<Imported, Failure> {
    if arguments.fill.rate.is_some() {
        return Err(Failure::usage("--rate is only for imports from an address"));
    }
    let stop = observer.stop()?;
    let (path, format) = (arguments.file.clone(), arguments.format);
    // Opening a pipe blocks until somebody writes to it.
    let opening = tokio::task::spawn_blocking(move || Image::open(&path, format));
    let (kind, image) = stop.run_until_cancelled(opening).await.ok_or_else(interrupted)???;
    observer.step(format!("importing {}", arguments.name));
    let import = Importer { cluster, arguments, observer, stop: &stop };
    match kind {
        Kind::Raw | Kind::Compressed { .. } | Kind::Archive(_) | Kind::NoDisk(_) => {
            import.image(image.of_length(arguments.length.map(|it| it.0))?).await
        }
        _ if arguments.length.is_some() => Err(Failure::usage("--length is only for raw images")),
        Kind::Disk(format) => import.disk(C::open(&arguments.file, format).await?).await,
        Kind::Stream => {
            let stream = stop.run_until_cancelled(image.stream()).await;
            import.stream(stream.ok_or_else(interrupted)??).await
        }
    }
}

/// Accepts the volume whose name has made an import fail, as `--if-not-exists` does. `size` is what the import has
/// [found](Observer::found_size).
pub async fn accept_existing(
    cluster: &Cluster,
    arguments: &Import,
    size: Option<u64>,
) -> Result<Option<Warning>, Failure> {
    let volume = cluster.volume(&arguments.name).await?;
    let size = size.or(arguments.size.map(|it| it.0)).unwrap_or(volume.size);
    rules::accept_existing(&volume, size, arguments.layers.encrypt)
}

struct Importer<'a> {
    cluster: &'a Cluster,
    arguments: &'a Import,
    observer: &'a dyn Observer,
    stop: &'a CancellationToken,
}

impl<'a> Importer<'a> {
    /// Creates the volume that a full import fills.
    async fn create(&self, size: Option<u64>) -> Result<New<'a>, Failure> {
        if self.arguments.force {
            return Err(Failure::usage("--force is only for streams of changes"));
        }
        if let Some(size) = size {
            self.observer.found_size(size);
        }
        New::create(self.cluster, self.arguments, size.unwrap_or(FIRST_SIZE), self.observer).await
    }

    async fn image(&self, image: Image) -> Result<Imported, Failure> {
        let known =
            size_of(image.size.or(image.length), self.arguments.size).map_err(Failure::usage)?;
        checks::volume_name(&self.arguments.name)?;
        let known = known.map(|size| self.arguments.checked_size(size)).transpose()?;
        let new = self.create(known).await?;
        let chunks = image.chunks(known, self.arguments.rounding);
        let work = async |volume: &Volume| match known {
            Some(size) => {
                write(volume, chunks, size, self.observer).await.map(|tally| (size, tally))
            }
            None => write_and_grow(volume, chunks, self.observer).await,
        };
        let (size, tally) = new.fill(None, self.stop, work).await?;
        Ok(Imported { size, tally, snapshot: None })
    }

    async fn disk(&self, image: impl Converter) -> Result<Imported, Failure> {
        let size = size_of(Some(image.size()), self.arguments.size).map_err(Failure::usage)?;
        let size = self.arguments.checked_size(size.unwrap_or(Bytes(image.size())))?;
        let new = self.create(Some(size)).await?;
        let work = async |name: &str| image.copy(self.cluster, name).await;
        let tally = new.fill_by_name(self.stop, work).await?;
        Ok(Imported { size, tally, snapshot: None })
    }

    async fn stream(&self, stream: Incoming) -> Result<Imported, Failure> {
        let Import { name, size, layers, compression, tiers, force, .. } = self.arguments;
        if size.is_some() {
            return Err(Failure::usage("the stream sets the size of the volume; leave out --size"));
        }
        let header = stream.header().clone();
        let name = &self.cluster.volume_name(name).await?;
        let size = checks::rounded_volume(name, Bytes(header.to.size), Rounding::EXACT)?;
        let to = Moment { size, ..header.to.clone() };
        let work = async |volume: &Volume| write(volume, chunks(stream), size, self.observer).await;
        let snapshot = (!to.name.is_empty()).then_some(&to);
        let tally = if header.from.is_none() {
            self.create(Some(size)).await?.fill(snapshot, self.stop, work).await?
        } else if *layers == Layers::default()
            && compression.wanted().is_none()
            && tiers.all().is_empty()
        {
            let old = Old::find(self.cluster, name, &header).await?;
            old.change(&to, *force, self.stop, work).await?
        } else {
            return Err(Failure::usage(
                "a stream of changes updates an existing volume; leave out --block-spec, \
                 --copies, --encrypt, --compress, --class and the options for cold data",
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
    observer: &dyn Observer,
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
    let tally = write(volume, data, 0, observer).await?;
    volume.resize(size.get(), false).await?;
    Ok((size.get(), tally))
}

/// Writes chunks, many at once. `total` is 0 if the size is not known.
async fn write<E: Into<Failure>>(
    volume: &Volume,
    chunks: impl Stream<Item = Result<Chunk, E>>,
    total: u64,
    observer: &dyn Observer,
) -> Result<Tally, Failure> {
    observer.advance(0, total);
    let written = chunks.map_err(Into::into).map_ok(async |chunk| {
        write_chunk(volume, &chunk).await?;
        Ok::<_, Failure>(chunk)
    });
    let mut written = pin!(written.try_buffer_unordered(IN_FLIGHT));
    let mut tally = Tally::default();
    while let Some(chunk) = written.try_next().await? {
        tally.count(&chunk);
        observer.advance(chunk.end(), total);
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
}
