//! What a node knows of its volumes: a folder for each, named by its handle, with a JSON file for each kind of note.
//!
//! A note is written before what it describes is made, and removed after that is gone. The next version of the driver reads
//! the notes of this one, so a new field needs a default.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use torus_client::Failure;
use torus_client::credentials::secret_file;
use torus_dial::small_file;
use uuid::Uuid;

use super::Attach;
use crate::{Usage, names};

/// The folder of one volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Folder(pub(super) PathBuf);

pub(super) trait Note: Serialize + DeserializeOwned {
    const FILE: &str;
}

/// How Kubernetes has staged the volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Staged {
    pub(super) path: PathBuf,
    pub(super) usage: Usage,
    /// Where it is published, and whether read-only.
    pub(super) pods: BTreeMap<PathBuf, bool>,
}

/// Where the credentials for the volume come from.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Rights {
    pub(super) handle: String,
    pub(super) ticket: Option<Uuid>,
    /// The ID of what the ticket was exchanged for.
    pub(super) issued: Option<Uuid>,
}

/// The disk of the volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Disk {
    /// The name of the volume or the snapshot when it was attached.
    pub(super) source: String,
    pub(super) attach: Attach,
    pub(super) is_shared: bool,
    /// `None` while it is being attached.
    pub(super) device: Option<PathBuf>,
    /// Why it cannot be served any more.
    pub(super) lost: Option<String>,
}

/// Why the last process of the disk has ended. That process writes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Ending {
    pub(super) error: String,
    /// Another client has had the volume.
    pub(super) is_outdated: bool,
}

/// This node has set a label of the volume, at this epoch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Labelled {
    pub(super) epoch: u64,
}

impl Note for Labelled {
    const FILE: &str = "labelled.json";
}
impl Note for Staged {
    const FILE: &str = "staged.json";
}
impl Note for Rights {
    const FILE: &str = "rights.json";
}
impl Note for Disk {
    const FILE: &str = "disk.json";
}
impl Note for Ending {
    const FILE: &str = "ending.json";
}

impl Folder {
    /// A handle may be any text.
    pub(super) fn of(all: &Path, handle: &str) -> Self {
        Self(all.join(names::of_volume(handle)))
    }

    pub(super) fn all(all: &Path) -> Result<Vec<Self>, Failure> {
        fs::read_dir(all)?.map(|entry| Ok(Self(entry?.path()))).collect()
    }

    pub(super) fn read<N: Note>(&self) -> Result<Option<N>, Failure> {
        match small_file::read_text(&self.0.join(N::FILE)) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn write<N: Note>(&self, note: &N) -> Result<(), Failure> {
        Ok(secret_file::write(&self.0.join(N::FILE), &serde_json::to_string(note)?)?)
    }

    pub(super) fn remove<N: Note>(&self) -> Result<(), Failure> {
        remove(&self.0.join(N::FILE))
    }

    pub(super) fn forget(&self) -> Result<(), Failure> {
        if self.0.exists() { Ok(fs::remove_dir_all(&self.0)?) } else { Ok(()) }
    }

    /// The process of the disk has this file locked.
    pub(super) fn lock(&self) -> PathBuf {
        self.0.join("lock")
    }

    pub(super) fn credentials(&self) -> PathBuf {
        self.0.join("credentials.pem")
    }

    /// The key of an encrypted volume.
    pub(super) fn key(&self) -> PathBuf {
        self.0.join("key")
    }

    /// The standard error of the disk's process. That of the driver ends with its container.
    pub(super) fn log(&self) -> io::Result<File> {
        File::options().create(true).read(true).append(true).open(self.0.join("log"))
    }

    /// Moves that to the log of the driver.
    pub(super) fn relay_log(&self) {
        let relay = |mut log: File| {
            if io::copy(&mut log, &mut io::stderr())? > 0 { log.set_len(0) } else { Ok(()) }
        };
        // The folder may just have been removed.
        let _ = self.log().and_then(relay);
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.file_name().unwrap_or_default().display().fmt(f)
    }
}

/// Removes a file or an empty folder, if it is there.
pub(super) fn remove(path: &Path) -> Result<(), Failure> {
    match if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Failure::failed(format!("cannot remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}
