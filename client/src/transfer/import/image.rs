//! The input of an import: a file, a block device or a pipe.

use std::fs::{File, Metadata};
use std::io::{self, Cursor, IsTerminal, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::Stream;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use tokio::io::{AsyncReadExt, BufReader, Chain};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use torus_blockstore::Size;
use torus_volume::PAGE;

use super::kind::{Archive, HEAD, Kind, NoDisk};
use crate::size::Rounding;
use crate::stream::{Chunk, StreamError, StreamReader};
use crate::transfer::Format;
use crate::transfer::output_file::is_standard;
use crate::volumes::content::{PIECE, sift};

/// Pieces that are read ahead.
const AHEAD: usize = 16;

/// Why a file cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImageError {
    #[error("cannot open {}", .path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("{} is a directory; name an image file", .path.display())]
    Directory { path: PathBuf },
    #[error("standard input is a terminal; redirect an image to it")]
    Terminal,
    #[error(
        "{0} is compressed; run '{program} {0} | torusctl volume import - VOLUME', or use --format raw to \
         import it as it is", .path.display()
    )]
    Compressed { path: PathBuf, program: &'static str },
    #[error(
        "{} is {name}, not a disk: unpack it with '{program}' and import the disk image in it, or use \
         --format raw to import it as it is", .path.display()
    )]
    Archive { path: PathBuf, name: &'static str, program: &'static str },
    #[error("{name} is {found}")]
    NoDisk { name: String, found: NoDisk },
    #[error("standard input is a {format} image; save it to a file and import that")]
    NotSeekable { format: &'static str },
    #[error("cannot read the image")]
    Read(#[source] io::Error),
    #[error("the image shrank below {} while it was read", Size(*.size))]
    Shrunk { size: u64 },
    #[error("the image is longer than {}; give a larger --size", Size(*.size))]
    Longer { size: u64 },
    #[error("the image has {found} bytes instead of {expected}")]
    Length { found: u64, expected: u64 },
    #[error("the image has more than {expected} bytes")]
    Excess { expected: u64 },
}

/// A stream from a file or a pipe.
pub(super) type Incoming = StreamReader<Chain<Cursor<Vec<u8>>, BufReader<tokio::fs::File>>>;

/// A file that was opened.
#[derive(Debug)]
pub(super) struct Image {
    file: File,
    /// `None` for a pipe.
    pub(super) size: Option<u64>,
    /// The bytes that a pipe must deliver.
    pub(super) length: Option<u64>,
    /// The first bytes, which cannot be read twice from a pipe.
    head: Vec<u8>,
}

impl Image {
    /// Opens a file, or standard input for `-`, and detects its format if none is given. Blocks.
    pub(super) fn open(path: &Path, format: Option<Format>) -> Result<(Kind, Self), ImageError> {
        let cannot_open = |source| ImageError::Open { path: path.to_owned(), source };
        let mut file = if is_standard(path) {
            let stdin = io::stdin();
            if stdin.is_terminal() {
                return Err(ImageError::Terminal);
            }
            stdin.as_fd().try_clone_to_owned().map_err(cannot_open)?.into()
        } else {
            File::open(path).map_err(cannot_open)?
        };
        let metadata = file.metadata().map_err(cannot_open)?;
        if metadata.is_dir() {
            return Err(ImageError::Directory { path: path.to_owned() });
        }
        let size = size(&mut file, &metadata).map_err(ImageError::Read)?;
        let mut head = Vec::new();
        (&mut file).take(HEAD).read_to_end(&mut head).map_err(ImageError::Read)?;
        let size = if head.is_empty() { Some(0) } else { size };
        let kind = match format {
            Some(Format::Raw) => Kind::Raw,
            Some(Format::Stream) => Kind::Stream,
            None => match Kind::detect(&head, &file, size) {
                // Somebody may keep a backup in the volume, as on a tape.
                Kind::Archive(_) if is_standard(path) => Kind::Raw,
                kind => kind,
            },
        };
        match kind {
            Kind::Compressed { program } => {
                Err(ImageError::Compressed { path: path.to_owned(), program })
            }
            Kind::Archive(Archive { name, program }) => {
                Err(ImageError::Archive { path: path.to_owned(), name, program })
            }
            Kind::NoDisk(found) if is_standard(path) => {
                Err(ImageError::NoDisk { name: "standard input".to_owned(), found })
            }
            Kind::NoDisk(found) => {
                Err(ImageError::NoDisk { name: path.display().to_string(), found })
            }
            Kind::Disk(format) if is_standard(path) || size.is_none() => {
                Err(ImageError::NotSeekable { format: format.name })
            }
            kind => Ok((kind, Self { file, size, length: None, head })),
        }
    }

    /// Demands this length. That of a pipe is checked while it is read.
    pub(super) fn of_length(self, length: Option<u64>) -> Result<Self, ImageError> {
        match self.size.zip(length) {
            Some((found, expected)) if found != expected => {
                Err(ImageError::Length { found, expected })
            }
            _ => Ok(Self { length, ..self }),
        }
    }

    /// Reads the header of a stream.
    pub(super) async fn stream(self) -> Result<Incoming, StreamError> {
        let file = tokio::fs::File::from_std(self.file);
        let rest = BufReader::with_capacity(PIECE, file);
        StreamReader::begin(AsyncReadExt::chain(Cursor::new(self.head), rest)).await
    }

    /// The data of the image, in order, without ranges of zeroes. The image must not be longer than
    /// `size` bytes. `None`: it may have any length, and ranges of zeroes are included, so that the last
    /// chunk shows where it ends.
    pub(super) fn chunks(
        self,
        size: Option<u64>,
        rounding: Rounding,
    ) -> impl Stream<Item = Result<Chunk, ImageError>> {
        let (sender, receiver) = mpsc::channel(AHEAD);
        tokio::task::spawn_blocking(move || {
            let send = |chunk| match chunk {
                Chunk::Zero { .. } if size.is_some() => true,
                // The receiver may have given up.
                chunk => sender.blocking_send(Ok(chunk)).is_ok(),
            };
            if let Err(error) = self.read(size.unwrap_or(u64::MAX), rounding, send) {
                let _ = sender.blocking_send(Err(error));
            }
        });
        ReceiverStream::new(receiver)
    }

    /// Passes all chunks to `send`, until that returns `false`.
    fn read(
        self,
        limit: u64,
        rounding: Rounding,
        send: impl Fn(Chunk) -> bool,
    ) -> Result<(), ImageError> {
        let Self { file, size, length: expected, head } = self;
        let mut pipe = Read::chain(Cursor::new(head), &file);
        let end = size.or(expected).map_or(limit, |size| size.min(limit));
        let mut at = 0;
        while at < end {
            if size.is_some() {
                match next_data(&file, at) {
                    Some(next) if next < end => at = next,
                    _ => return Ok(()),
                }
                (&file).seek(SeekFrom::Start(at)).map_err(ImageError::Read)?;
            }
            let piece = PIECE as u64;
            let length = (end - at).min(piece - at % piece);
            let mut data = Vec::with_capacity(PIECE);
            let read = match size {
                Some(_) => (&file).take(length).read_to_end(&mut data),
                None => (&mut pipe).take(length).read_to_end(&mut data),
            };
            let read = read.map_err(ImageError::Read)? as u64;
            data.resize(data.len().next_multiple_of(rounding.unit() as usize), 0);
            if !sift(at, &Bytes::from(data)).into_iter().all(&send) {
                return Ok(());
            }
            at += read;
            match (size, expected) {
                _ if read == length => {}
                (Some(size), _) => return Err(ImageError::Shrunk { size }),
                (None, Some(expected)) => return Err(ImageError::Length { found: at, expected }),
                (None, None) => return Ok(()),
            }
        }
        match pipe.read(&mut [0]) {
            _ if size.is_some() => Ok(()),
            Ok(0) => Ok(()),
            Ok(_) => Err(match expected {
                Some(expected) => ImageError::Excess { expected },
                None => ImageError::Longer { size: limit },
            }),
            Err(error) => Err(ImageError::Read(error)),
        }
    }
}

/// The size of a file or a block device; `None` for a pipe, or if the beginning was read already.
fn size(file: &mut File, metadata: &Metadata) -> io::Result<Option<u64>> {
    let kind = metadata.file_type();
    if !(kind.is_file() || kind.is_block_device()) || file.stream_position()? != 0 {
        return Ok(None);
    }
    let size = file.seek(SeekFrom::End(0))?;
    file.rewind()?;
    Ok(Some(size))
}

/// The start of the next page that may contain data: `at` if the file system does not report holes.
fn next_data(file: &File, at: u64) -> Option<u64> {
    match lseek(file, at.cast_signed(), Whence::SeekData) {
        Ok(next) => Some((next.cast_unsigned() / u64::from(PAGE) * u64::from(PAGE)).max(at)),
        // Nothing but a hole.
        Err(Errno::ENXIO) => None,
        Err(_) => Some(at),
    }
}

#[cfg(test)]
mod tests;
