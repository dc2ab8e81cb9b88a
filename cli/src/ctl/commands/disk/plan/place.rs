//! Where a new daemon stores its blocks: in a directory, or on a device that is mounted or formatted for it.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;
use torus_client::metadata::Metadata;
use torus_client::size::StoreSize;
use torus_client::{Code, Failure};
use torus_daemon::new_store_size;

use super::format::{self, Format};
use crate::ctl::arguments::NewDisk;
use crate::ctl::commands::disk::access::Session;
use crate::ctl::commands::disk::add::DataDir;
use crate::ctl::commands::disk::devices::{self, Device};
use crate::ctl::commands::disk::directory::{self, Content, Mount, nearest};
use crate::ctl::commands::disk::fstab;
use crate::ctl::commands::disk::host::Host;
use crate::ctl::commands::disk::survey::{Formatted, Survey};
use crate::ctl::commands::disk::tenant::{Identity, Roster};
use crate::system::cannot;

/// What a command names.
#[derive(Clone)]
pub(crate) enum Target {
    Directory(PathBuf),
    Device(PathBuf),
}

pub(super) enum Place {
    Directory(PathBuf),
    /// An earlier command has formatted it. It keeps its content.
    Unmounted {
        device: Device,
        point: PathBuf,
        identity: Option<Identity>,
    },
    Unformatted(Format),
}

impl Target {
    pub(crate) fn of(name: &Path, new: &NewDisk) -> Result<Self, Failure> {
        let path = directory::resolve(name)?;
        if path.metadata().is_ok_and(|it| it.file_type().is_block_device()) {
            return Ok(Self::Device(path));
        }
        // A mistyped device must not become a directory in memory.
        if path.starts_with("/dev") && !path.is_dir() && !new.shared {
            let why = format!("{} is not a block device", name.display());
            return Err(Failure::new(Code::NotFound, why)
                .with_hint("'torusctl disk list' shows the unused ones"));
        }
        if new.wipe {
            return Err(Failure::usage("--wipe is only for a device, like /dev/sdb"));
        }
        Ok(Self::Directory(path))
    }
}

impl Place {
    pub(super) fn check(target: Target, roster: Roster, new: &NewDisk) -> Result<Self, Failure> {
        let device = match target {
            Target::Directory(dir) => return Ok(Self::Directory(dir)),
            Target::Device(path) => Device::at(&path)?,
        };
        let survey = Survey::take(roster)?;
        Ok(match survey.formatted(&device)? {
            Some(Formatted::Mounted(point)) => Self::Directory(point),
            Some(Formatted::Unmounted(point, identity)) => {
                Self::Unmounted { device, point, identity }
            }
            None => Self::Unformatted(Format::check(device, &survey, new)?),
        })
    }

    pub(super) fn data_dir(&self) -> Result<DataDir, Failure> {
        let (path, identity) = match self {
            Self::Directory(dir) => {
                let content = directory::content(dir)?;
                let identity =
                    (content == Content::Peer).then(|| Identity::in_dir(dir)).transpose()?;
                let mount = Some(Mount::of(nearest(dir))?);
                return Ok(DataDir { path: dir.clone(), content, identity, mount });
            }
            Self::Unmounted { point, identity, .. } => (point.clone(), *identity),
            Self::Unformatted(format) => (format.point(), None),
        };
        let content = if identity.is_some() { Content::Peer } else { Content::Unused };
        Ok(DataDir { path, content, identity, mount: None })
    }

    /// The bytes of a new store of this size. Fails if it does not fit.
    pub(super) fn store_size(&self, size: StoreSize) -> Result<u64, Failure> {
        let dir = match self {
            Self::Directory(dir) => dir,
            Self::Unmounted { device, .. } | Self::Unformatted(Format { device, .. }) => {
                let (total, free) = format::space(device.size);
                return new_store_size(size, total, free, &device.path);
            }
        };
        let space = statvfs(nearest(dir)).map_err(|error| cannot("measure", dir)(error.into()))?;
        let free = space.f_bavail * space.f_frsize + directory::reserved_bytes(dir);
        new_store_size(size, space.f_blocks * space.f_frsize, free, dir)
    }

    /// `None` if it is on no block device.
    pub(super) fn is_rotational(&self, all: &[Device]) -> Option<bool> {
        match self {
            Self::Directory(dir) => {
                let number = Mount::of(nearest(dir)).ok()?.number;
                devices::below(all, &number).map(|disk| disk.is_rotational).max()
            }
            Self::Unmounted { device, .. } | Self::Unformatted(Format { device, .. }) => {
                Some(device.is_rotational)
            }
        }
    }

    /// Asks if something will be erased.
    pub(super) fn confirm(&self, new: &NewDisk) -> Result<(), Failure> {
        match self {
            Self::Unformatted(format) => format.confirm(new),
            Self::Directory(_) | Self::Unmounted { .. } => Ok(()),
        }
    }

    /// Makes it the data directory that [`data_dir`](Self::data_dir) has described.
    pub(super) async fn prepare(
        &self,
        host: &Host,
        session: Option<&Session>,
    ) -> Result<(), Failure> {
        match self {
            Self::Directory(_) => Ok(()),
            Self::Unmounted { device, point, .. } => {
                let hint =
                    format!("to format it anew, run 'torusctl disk remove {}'", point.display());
                fstab::mount(&device.path, point).map_err(|failure| failure.with_hint(hint))?;
                // Mounting has replayed its journal.
                if directory::content(point)? == self.data_dir()?.content {
                    return Ok(());
                }
                let why = format!("{} has other files now that it is mounted", point.display());
                Err(Failure::new(Code::Conflict, why).with_hint("repeat the command"))
            }
            Self::Unformatted(format) => {
                let metadata = match session {
                    Some(session) => Some(Metadata::without_volumes(&session.cluster).await?),
                    None => None,
                };
                format.run(&Survey::take(Roster::of(host, metadata.as_ref()))?)
            }
        }
    }

    /// Cleans up after a daemon that has not started.
    pub(super) async fn undo(&self) -> Result<(), Failure> {
        match self {
            Self::Unformatted(format) => format.undo().await,
            Self::Directory(_) | Self::Unmounted { .. } => Ok(()),
        }
    }
}
