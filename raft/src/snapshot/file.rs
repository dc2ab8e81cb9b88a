//! Reads and writes snapshot files. The parent module describes their format.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use prost::Message;
use torus_base::CrcWriter;

use crate::config::SnapshotMeta;
use crate::error::SnapshotError;
use crate::machine::SnapshotWriter;
use crate::wire::{self, proto, stored_membership};

const MAGIC: [u8; 8] = *b"TorusSnp";
const VERSION: u32 = 1;
const PREFIX_LEN: u64 = 16;
const CRC_LEN: u64 = 4;
const BUFFER: usize = 256 << 10;

/// An open snapshot file that is verified or being received.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) file: File,
    /// Set while the file is not part of the [store](super::SnapshotStore).
    pub(crate) temp: Option<TempFile>,
}

/// Writes a snapshot of `group` to `file`, without syncing it.
pub(super) fn write(
    file: &File,
    group: [u8; 16],
    meta: &SnapshotMeta,
    body: SnapshotWriter,
) -> io::Result<()> {
    let header = proto::SnapshotHeader {
        group: group.to_vec().into(),
        last: meta.last_log_id.map(Into::into),
        membership_id: (*meta.last_membership.log_id()).map(Into::into),
        membership: Some(meta.last_membership.membership().into()),
    }
    .encode_to_vec();
    let header_len = u32::try_from(header.len()).map_err(io::Error::other)?;
    let inner = BufWriter::with_capacity(BUFFER, file);
    let mut out = CrcWriter::new(inner);
    out.write_all(&MAGIC)?;
    out.write_all(&VERSION.to_le_bytes())?;
    out.write_all(&header_len.to_le_bytes())?;
    out.write_all(&header)?;
    body(&mut out)?;
    let sum = out.crc.finalize();
    out.inner.write_all(&sum.to_le_bytes())?;
    out.inner.flush()
}

/// Reads and verifies the whole file; returns its metadata.
pub(crate) fn read_meta(file: &File, group: [u8; 16]) -> Result<SnapshotMeta, SnapshotError> {
    let (header, _) = open(file)?;
    check(file)?;
    let header: proto::SnapshotHeader =
        wire::decode(header.as_slice()).map_err(|source| SnapshotError::Header { source })?;
    if header.group.as_ref() != group {
        return Err(SnapshotError::Group);
    }
    let last_membership = stored_membership(header.membership_id, header.membership)
        .map_err(|source| SnapshotError::Header { source })?;
    Ok(SnapshotMeta { last_log_id: header.last.map(Into::into), last_membership })
}

/// A reader of the body alone. The file must have passed [`read_meta`].
pub(crate) fn body(file: &File) -> Result<impl Read + '_, SnapshotError> {
    open(file).map(|(_, body)| body)
}

/// Returns the header and a reader of the body.
fn open(file: &File) -> Result<(Vec<u8>, impl Read + '_), SnapshotError> {
    let size = file.metadata().map_err(read_error)?.len();
    let mut reader = from_start(file)?;
    if read_array(&mut reader)? != MAGIC {
        return Err(SnapshotError::Magic);
    }
    let found = u32::from_le_bytes(read_array(&mut reader)?);
    if found != VERSION {
        return Err(SnapshotError::Version { found, known: VERSION });
    }
    let header_len = u64::from(u32::from_le_bytes(read_array(&mut reader)?));
    let mut header = Vec::new();
    reader.by_ref().take(header_len).read_to_end(&mut header).map_err(read_error)?;
    Ok((header, reader.take(size.saturating_sub(PREFIX_LEN + header_len + CRC_LEN))))
}

fn check(file: &File) -> Result<(), SnapshotError> {
    let size = file.metadata().map_err(read_error)?.len();
    let mut reader = from_start(file)?;
    let mut out = CrcWriter::new(io::sink());
    let mut summed = reader.by_ref().take(size.saturating_sub(CRC_LEN));
    io::copy(&mut summed, &mut out).map_err(read_error)?;
    let expected = u32::from_le_bytes(read_array(&mut reader)?);
    let found = out.crc.finalize();
    if found == expected { Ok(()) } else { Err(SnapshotError::Checksum { found, expected }) }
}

fn from_start(file: &File) -> Result<BufReader<&File>, SnapshotError> {
    let mut reader = BufReader::with_capacity(BUFFER, file);
    reader.seek(SeekFrom::Start(0)).map_err(read_error)?;
    Ok(reader)
}

fn read_error(source: io::Error) -> SnapshotError {
    SnapshotError::Read { source }
}

fn read_array<const N: usize>(reader: &mut impl Read) -> Result<[u8; N], SnapshotError> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes).map_err(read_error)?;
    Ok(bytes)
}

/// A temporary file. It is removed on drop, unless it has become a snapshot.
#[derive(Debug)]
pub(crate) struct TempFile {
    pub(super) path: PathBuf,
}

impl Drop for TempFile {
    fn drop(&mut self) {
        match fs::remove_file(&self.path) {
            Err(err) if err.kind() != io::ErrorKind::NotFound => {
                // The next start removes it.
                let path = self.path.display();
                tracing::warn!(%path, error = %err, "cannot remove a temporary snapshot file");
            }
            _ => {}
        }
    }
}
