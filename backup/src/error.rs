//! Errors of backups, mirrors and imports.

use torus_metadata_core::Refusal;

pub(crate) type Cause = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// The metadata keeps this many characters of an error. A server may answer with a whole web page.
const LINE_MAX: usize = 700;

/// Why an order or a job failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Metadata(#[from] torus_metadata_core::Error),
    #[error(transparent)]
    Open(#[from] torus_volume::OpenError),
    #[error(transparent)]
    Volume(#[from] torus_volume::Error),
    #[error("Torus has a bug; please report it with the log of the daemon")]
    Panicked,
    #[error("a thread of the daemon has stopped")]
    Stopped(#[from] tokio::task::JoinError),
    #[error("{name} has a format that this version does not know; upgrade Torus")]
    Format { name: String },
    #[error("{what} is not valid: {why}")]
    Invalid { what: &'static str, why: &'static str },
    #[error("cannot take the snapshot")]
    Snapshot(#[source] Cause),
    #[error("snapshot {volume}@{snapshot} was deleted while it was needed")]
    SnapshotGone { volume: String, snapshot: String },
    #[error("the metadata was restored while it ran")]
    SeriesGone,
    /// The job was cancelled, another peer has it now, or it must wait for another one.
    #[error("the job cannot run yet")]
    NotNow,
    #[error("the disks that store the volume do not answer, or are too few for its copies")]
    Stalled,
    #[error("it waits for an earlier one: {failure}")]
    Behind { failure: String },
    #[error("no backup, restore or import of this volume is running; see 'torusctl backup status'")]
    NoJob,
    #[error(
        "the data that has not been copied yet would be lost; add --force to keep the rest, or delete the volume"
    )]
    WouldLose,

    #[error("cannot {verb} {url}")]
    Store { verb: &'static str, url: String, source: Cause },
    #[error(
        "{url} is not the store that was added; check that it is mounted on every host; if it has \
         moved, run 'torusctl backup store set --url'; if it was wiped, 'torusctl backup store \
         add --as-of' reads an earlier state of a bucket"
    )]
    OtherStore { url: String },
    #[error(
        "there is no backup store at {url}; check the address; if a bucket was wiped, --as-of \
         reads an earlier state"
    )]
    NoStoreAt { url: String },
    #[error(
        "there was no backup store at {url} at that time, or the bucket has not kept its \
         versions; check the address, or try another time"
    )]
    NoStoreThen { url: String },
    #[error("{url} returns incomplete listings; check its server, and try again")]
    IncompleteList { url: String },
    #[error("object {name} of the store is missing or damaged")]
    Damaged { name: String },
    #[error("the store has lost {name} during a full backup, and is append-only")]
    LostForGood { name: String },
    /// The store answers, but not with this object.
    #[error("object {name} of the store cannot be read")]
    Unreadable { name: String, source: Cause },
    #[error(
        "backups of the metadata have no keys; repeat 'torusctl backup store add' for the store \
         {name:?}"
    )]
    KeysGone { name: String },
    #[error(
        "backups of the metadata have no addresses; repeat 'torusctl volume import', or keep what \
         is there with 'torusctl backup cancel --force'"
    )]
    AddressGone,
    #[error(
        "a job of the deleted volume {name} uses the store; 'torusctl volume purge {name}' ends it"
    )]
    StoreInUseByDeleted { name: String },
    #[error("the store was added with --read-only or --as-of")]
    ReadOnly,
    #[error(
        "the store is append-only for this cluster; 'torusctl backup offline prune' deletes with \
         other keys"
    )]
    AppendOnly,
    #[error("there is no backup store {name:?}; see 'torusctl backup store list'")]
    NoSuchStore { name: String },
    #[error(
        "this cluster already has the store {name:?}; 'torusctl backup store set' changes it, \
         --name names another"
    )]
    StoreExists { name: String },
    #[error(
        "schedules, jobs or mirrors use the store; see 'torusctl backup status' and 'torusctl \
         mirror list'"
    )]
    StoreInUse,
    #[error("the store has no backup of {name}; see 'torusctl backup list'")]
    NoSuchBackup { name: String },
    #[error(
        "several clusters have backups of {name}; choose one with --origin, as 'torusctl backup \
         list' shows it"
    )]
    SeveralOrigins { name: String },
    #[error(
        "the backups of {name} do not show which is the newest, as a clock was wrong or the \
         cluster was rolled back; name one as 'torusctl backup list' shows it"
    )]
    NoNewest { name: String },
    #[error(
        "volume {name:?} already exists; restore it with --as NEW_NAME, or rename the existing one"
    )]
    NameTaken { name: String },

    #[error("page {page} of the backup does not match the key of its volume")]
    Undecryptable { page: u64 },

    #[error("cannot read {url}")]
    Source { url: String, source: Cause },
    #[error(
        "{url} has changed since the import began; restore its former content, or import it again \
         under another name: deleting this volume loses what was written to it"
    )]
    SourceChanged { url: String },
    #[error(
        "volume {name:?} already exists, and is being imported from an image that differs from \
         this one"
    )]
    OtherImage { name: String },

    #[error(
        "there is no mirror {name:?}; 'torusctl mirror add' makes one, and 'torusctl mirror list' shows its name"
    )]
    NoSuchMirror { name: String },
    #[error("mirror {name}: {why}")]
    Mirror { name: String, why: &'static str },
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Metadata(refusal.into())
    }
}

impl Error {
    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Metadata(torus_metadata_core::Error::Refused(refusal)) => Some(refusal),
            _ => None,
        }
    }

    /// The object that is missing, damaged or unreadable.
    pub(crate) fn lost_object(&self) -> Option<&str> {
        match self {
            Self::Damaged { name } | Self::Unreadable { name, .. } => Some(name),
            _ => None,
        }
    }

    pub(crate) fn is_damage(&self) -> bool {
        self.lost_object().is_some()
    }

    /// Whether it may depend on the peer's own mounts or network.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self, Self::Store { .. } | Self::OtherStore { .. } | Self::Source { .. })
    }

    pub(crate) fn is_conflict(&self) -> bool {
        self.refusal() == Some(&Refusal::Conflict)
    }

    /// As the failure of a worker, with the short [line](Self::line).
    pub(crate) fn into_worker_error(self) -> torus_base::WorkerError {
        torus_base::WorkerError::Failed(self.line())
    }

    /// The error and its causes in one line of limited length. `object_store` repeats its causes inside its texts.
    pub fn line(&self) -> String {
        let add = |line: String, cause: String| {
            if line.contains(&cause) { line } else { format!("{line}: {cause}") }
        };
        torus_base::causes(self)
            .skip(1)
            .map(ToString::to_string)
            .fold(self.to_string(), add)
            .replace(char::is_control, " ")
            .chars()
            .take(LINE_MAX)
            .collect()
    }
}
