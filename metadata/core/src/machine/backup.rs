//! Backups: the metadata of a cluster in a file.
//!
//! Integers are little-endian.
//!
//! |  offset | size | field    | meaning                                                      |
//! |--------:|-----:|----------|--------------------------------------------------------------|
//! |       0 |    8 | magic    | `TORUSBAK`                                                   |
//! |       8 |    4 | version  | 1                                                            |
//! |      12 |    B | content  | [`BackupInfo`], then the state (`image.rs`), in CBOR         |
//! |  12 + B |    4 | checksum | CRC-32 of all bytes before it                                |

use std::io::{self, Write};

use minicbor::{Decode, Encode};
use torus_base::CrcWriter;
use uuid::Uuid;

use crate::machine::Machine;
use crate::machine::image::{Image, ImageError};
use crate::model::{FeatureLevel, Revision};
use crate::state::State;

/// The largest backup, in bytes. It is held in memory, as the state is.
const BACKUP_MAX: usize = 1 << 30;
const MAGIC: &[u8; 8] = b"TORUSBAK";
const VERSION: u32 = 1;
/// Upper limit of terms and log indexes. Real ones never reach it.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// What a backup contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BackupInfo {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub cluster: Uuid,
    #[n(1)]
    pub generation: u64,
    #[n(2)]
    pub revision: Revision,
    /// The position of the group's log at that time or a little later.
    #[n(3)]
    pub term: u64,
    #[n(4)]
    pub index: u64,
    /// When it was created, in milliseconds since 1970, by the clock of the member that created it.
    #[n(5)]
    pub created_ms: u64,
    #[n(6)]
    pub level: FeatureLevel,
}

/// A verified backup.
#[derive(Debug)]
pub struct Backup {
    pub info: BackupInfo,
    pub machine: Machine,
}

impl Backup {
    /// The largest backup, in bytes.
    pub const SIZE_MAX: u64 = BACKUP_MAX as u64;

    pub fn write(info: BackupInfo, image: &Image, to: &mut dyn Write) -> io::Result<()> {
        let mut to = CrcWriter::new(to);
        to.write_all(MAGIC)?;
        to.write_all(&VERSION.to_le_bytes())?;
        to.write_all(&crate::codec::encode(&info))?;
        image.write(&mut to)?;
        let checksum = to.crc.finalize();
        to.inner.write_all(&checksum.to_le_bytes())
    }

    /// Decodes and verifies the bytes of a file.
    pub fn decode(bytes: &[u8]) -> Result<Self, BackupError> {
        Self::check_size(bytes.len())?;
        Self::check_start(bytes)?;
        let (_, rest) = bytes.split_at_checked(MAGIC.len()).ok_or(BackupError::Damaged)?;
        let (version, rest) = rest.split_first_chunk().ok_or(BackupError::Damaged)?;
        let found = u32::from_le_bytes(*version);
        if found != VERSION {
            return Err(BackupError::Version { found });
        }
        let (content, checksum) = rest.split_last_chunk().ok_or(BackupError::Damaged)?;
        let summed = &bytes[..bytes.len() - checksum.len()];
        if crc32fast::hash(summed) != u32::from_le_bytes(*checksum) {
            return Err(BackupError::Damaged);
        }
        let mut content = minicbor::Decoder::new(content);
        let info: BackupInfo = content.decode().map_err(ImageError::from)?;
        let image: Image = content.decode().map_err(ImageError::from)?;
        let machine = image.restore()?;
        let global = machine.state.global.as_ref().ok_or(BackupError::NotInitialised)?;
        // The new group continues from these numbers, so they must be valid.
        if global.cluster != info.cluster || info.index.max(info.term) > NUMBER_MAX {
            return Err(BackupError::Info);
        }
        Ok(Self { info, machine })
    }

    /// Checks the first bytes of a file, so that the rest of a wrong one need not be read.
    pub fn check_start(bytes: &[u8]) -> Result<(), BackupError> {
        if bytes.is_empty() || !bytes.starts_with(&MAGIC[..MAGIC.len().min(bytes.len())]) {
            return Err(BackupError::Magic);
        }
        Ok(())
    }

    /// Checks the size of a file.
    pub fn check_size(found: usize) -> Result<(), BackupError> {
        if found > BACKUP_MAX { Err(BackupError::TooLarge { found }) } else { Ok(()) }
    }

    /// The state in the backup.
    pub fn state(&self) -> &State {
        &self.machine.state
    }
}

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    #[error("this is not a metadata backup")]
    Magic,
    #[error("the backup's format is {found}; this version reads {VERSION}")]
    Version { found: u32 },
    #[error("the backup is truncated or damaged")]
    Damaged,
    #[error("the backup has {found} bytes, more than {BACKUP_MAX}")]
    TooLarge { found: usize },
    #[error("the backup's information does not fit its state")]
    Info,
    /// Another version wrote it, or the file is wrong.
    #[error("the backup's state cannot be used")]
    State(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the backup is of a cluster that was not initialised")]
    NotInitialised,
}

impl From<ImageError> for BackupError {
    fn from(error: ImageError) -> Self {
        Self::State(Box::new(error))
    }
}
