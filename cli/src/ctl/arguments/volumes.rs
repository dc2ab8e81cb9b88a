//! The arguments of the commands for volumes and snapshots.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use torus_client::clock::{Second, duration};
use torus_client::name::{SnapshotName, Source};
use torus_client::size::{Bytes, Rounding};
use torus_client::transfer::export::Export;
use torus_client::transfer::import::Import;
use torus_client::volumes::layers::Layers;
use torus_client::volumes::settings::{Replication, Settings};

use super::backups::Schedules;
use super::monitoring::VolumeSettings;
use crate::ctl::batch::{Batch, LabelFilter, Names};
use crate::ctl::repeat::{IfExists, IfNotExists};

const VOLUME_EXAMPLES: &str = "\
Examples:
  torusctl volume create disk 10GiB
  torusctl volume import debian-13.qcow2 disk2
  torusctl volume export disk disk.img

'torusblk nbdserve' serves volumes to NBD clients, 'torusblk attach' makes one a disk
of this host.";

const CREATE_EXAMPLES: &str = "\
Examples:
  torusctl volume create disk 10GiB
  torusctl volume create archive 2TiB --copies 3
  torusctl volume create secrets 1GiB --encrypt --key-file secrets.key

10G and 10GiB are 10 x 1024^3 bytes, 10GB is 10 x 1000^3 bytes.";

const IMPORT_EXAMPLES: &str = "\
Examples:
  torusctl volume import disk.img disk
  torusctl volume import debian-13.qcow2 disk
  torusctl volume import nbd://old-host/disk disk
  zcat disk.img.gz | torusctl volume import - disk";

const EXPORT_EXAMPLES: &str = "\
Examples:
  torusctl volume export disk disk.img
  torusctl volume export disk@monday - | gzip > monday.img.gz
  torusctl volume export disk@tuesday --since monday changes";

const HISTORY_EXAMPLES: &str = "\
Examples:
  torusctl volume set db --history 24h
  torusctl volume history db --from 14:02 --to 14:04
  torusctl volume clone db --as-of 14:03:07 db-before
  torusctl volume export db@14:03:07 db.img
  torusctl volume rewind db wal --to '10 minutes ago'

A time is like 14:03:07, 'yesterday 23:50', '2027-01-02 14:03', 2027-01-02T13:03:07Z,
'10 minutes ago' or @1798894987. Without a zone, it is in that of this host.";

const BISECT_EXAMPLES: &str = "\
Examples:
  torusctl volume bisect disk --good 'nbdcopy \"$1\" - | grep -qa invoice-4711'
  torusctl volume bisect db wal --from 13:00 --attach --good './has-table \"$1\" \"$2\"'

The shell runs the command with a writable view of each volume as $1, $2 and so on, and
with the second in TORUS_SECOND. Its writes are dropped. Exit code 0 means good, 125 that
it cannot tell, and 1 to 124 bad. Any other ends the search.";

const SNAPSHOT_EXAMPLES: &str = "\
Examples:
  torusctl snapshot create disk@monday
  torusctl snapshot list disk
  torusctl snapshot restore disk@monday
  torusctl volume clone disk@monday copy
  torusctl volume export disk@monday monday.img";

#[derive(Debug, Subcommand)]
#[command(after_help = VOLUME_EXAMPLES)]
pub(crate) enum VolumeCommand {
    /// Create a volume.
    #[command(alias = "create-block", after_help = CREATE_EXAMPLES)]
    Create(CreateVolume),
    /// List the volumes with their size, use and users.
    #[command(alias = "ls")]
    List(VolumeFilter),
    /// Show one volume in detail.
    #[command(alias = "show")]
    Info {
        /// Its name, or its ID like id:42.
        #[arg(value_name = "VOLUME")]
        name: String,
    },
    /// Delete volumes. They can be brought back for a week, unless their space is needed.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        names: Names,
        /// Delete their snapshots too, even if they are being read. Fails if one has clones or is protected.
        #[arg(long)]
        force: bool,
        /// Delete the data at once and for good.
        #[arg(long)]
        now: bool,
        /// Delete them with their snapshots, even if they have clones. What these share stays under another name until
        /// they are gone.
        #[arg(long, conflicts_with_all = ["force", "now"])]
        when_unused: bool,
        #[command(flatten)]
        batch: Batch,
        #[command(flatten)]
        missing: IfExists,
    },
    /// Disconnect the program that has a volume open. It gets errors, and loses what it has not flushed.
    Evict {
        #[arg(value_name = "VOLUME")]
        name: String,
    },
    /// Fetch the lost ranges of a damaged volume from its backups, and list what is left. The volume may be in use.
    Repair {
        #[arg(value_name = "VOLUME")]
        name: String,
    },
    /// Let a volume open without the disk that it waits for, if its last writes may be missing on the others. These
    /// writes are lost, even if they were flushed. The disk stays in the cluster.
    CutLog {
        #[arg(value_name = "VOLUME")]
        name: String,
    },
    /// End the alarm about the data that a volume has lost. Reads of it still fail until it is overwritten.
    AcknowledgeLoss {
        #[arg(value_name = "VOLUME")]
        name: String,
    },
    /// End the report that volumes have lost their clients. Opening a volume ends it too.
    ForgetClient {
        #[command(flatten)]
        names: Names,
        #[command(flatten)]
        batch: Batch,
    },
    /// Bring back deleted volumes with their snapshots.
    Undelete {
        #[command(flatten)]
        names: Names,
        /// Give it another name.
        #[arg(long = "as", value_name = "NEW_NAME")]
        to: Option<String>,
        /// Choose among several volumes with this name: see 'volume list --deleted' [default: the last one deleted]
        #[arg(long)]
        id: Option<u64>,
        #[command(flatten)]
        batch: Batch,
    },
    /// Delete the data of deleted volumes for good.
    Purge {
        #[command(flatten)]
        names: Names,
        #[command(flatten)]
        batch: Batch,
        #[command(flatten)]
        missing: IfExists,
    },
    /// Set limits, labels, compression, classes, copies, history and schedules of volumes, even while they are in use.
    Set(VolumeSettings),
    /// Rename a volume.
    Rename {
        #[arg(value_name = "VOLUME")]
        name: String,
        #[arg(value_name = "NEW_NAME")]
        to: String,
    },
    /// Change the size of a volume, even while it is in use.
    #[command(override_usage = "torusctl volume resize [OPTIONS] <VOLUME>... <SIZE>")]
    Resize {
        /// Names, or patterns like 'test-*'. Then the new size, like 20GiB, or how much to add, like +1GiB; rounded up to a multiple of 4 KiB.
        // With two arguments, clap would allow no option between the names and the size.
        #[arg(value_name = "VOLUME|SIZE", required = true)]
        words: Vec<String>,
        /// Delete the data beyond the new size. Without it, a volume shrinks only if there is none.
        #[arg(long)]
        discard: bool,
        #[command(flatten)]
        rounding: Rounding,
        #[command(flatten)]
        limit: RequestLimit,
        #[command(flatten)]
        batch: Batch,
    },
    /// Protect an encrypted volume with another key. Copies of the metadata still accept the old one.
    SetKey {
        #[arg(value_name = "VOLUME")]
        name: String,
        /// File with the new key [default: ask for it]
        #[arg(long, value_name = "FILE")]
        new_key_file: Option<PathBuf>,
    },
    /// Create a volume from a snapshot or from a volume in use, at once and without copying, or as a volume was at any second of its history.
    Clone(CloneVolume),
    /// Show which times the history of a volume covers, and how much was written and trimmed when.
    #[command(after_help = HISTORY_EXAMPLES)]
    History {
        #[arg(value_name = "VOLUME")]
        name: String,
        /// The first second to show [default: the beginning of the history]
        #[arg(long, value_name = "TIME")]
        from: Option<Second>,
        /// The last second to show [default: now]
        #[arg(long, value_name = "TIME")]
        to: Option<Second>,
        /// The time of one row, like 1s or 10m [default: a round one that makes up to 60 rows]
        #[arg(long, value_name = "LENGTH", value_parser = seconds)]
        step: Option<Duration>,
    },
    /// Find the last second of a history at which a command succeeds.
    #[command(after_help = BISECT_EXAMPLES)]
    Bisect(Bisect),
    /// Take volumes back to a second of their history. They must not be in use. This can be undone.
    #[command(after_help = HISTORY_EXAMPLES)]
    Rewind {
        #[command(flatten)]
        names: Names,
        /// They keep what was flushed before this second, and lose what was written from then on.
        #[arg(long, value_name = "TIME")]
        to: Second,
        /// Give a volume that has grown since the size that it had then.
        #[arg(long)]
        shrink: bool,
        #[command(flatten)]
        batch: Batch,
    },
    /// Copy the data that a clone shares with its parent, so that the parent can be deleted.
    Flatten {
        #[command(flatten)]
        names: Names,
        #[command(flatten)]
        batch: Batch,
    },
    /// Create a volume from a disk image.
    #[command(after_help = IMPORT_EXAMPLES)]
    Import {
        #[command(flatten)]
        existing: IfNotExists,
        #[command(flatten)]
        import: Import,
    },
    /// Write a volume or a snapshot to a file.
    #[command(after_help = EXPORT_EXAMPLES)]
    Export(Export),
}

#[derive(Debug, Subcommand)]
#[command(after_help = SNAPSHOT_EXAMPLES)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot, even while the volume is in use.
    Create {
        /// Without a name, it is named after its time. Snapshots of several volumes show the same moment and have the
        /// same name.
        #[arg(value_name = "VOLUME[@SNAPSHOT]", required = true)]
        names: Vec<Source>,
        /// Keep this second of the history for good, like 14:03:07 or '10 minutes ago'; see 'volume history'.
        #[arg(long, value_name = "TIME")]
        as_of: Option<Second>,
        #[command(flatten)]
        limit: RequestLimit,
        #[command(flatten)]
        existing: IfNotExists,
    },
    /// List snapshots. For all volumes or a pattern, also show the space per copy that deleting each would free.
    #[command(alias = "ls")]
    List {
        /// Names, or patterns like 'db-*' or '*@monday' [default: all]
        #[arg(value_name = "VOLUME[@SNAPSHOT]")]
        patterns: Vec<Source>,
        /// Sizes are sorted with the largest first.
        #[arg(long, value_name = "COLUMN", default_value = "volume")]
        sort: SnapshotOrder,
        #[command(flatten)]
        labels: LabelFilter,
    },
    /// Protect snapshots, and their volumes, against deletion.
    Protect {
        /// Names, or patterns like 'disk@night-*'.
        #[arg(value_name = "VOLUME@SNAPSHOT", required = true)]
        names: Vec<SnapshotName>,
        #[command(flatten)]
        batch: Batch,
    },
    /// Remove the protection against deletion.
    Unprotect {
        /// Names, or patterns like 'disk@night-*'.
        #[arg(value_name = "VOLUME@SNAPSHOT", required = true)]
        names: Vec<SnapshotName>,
        #[command(flatten)]
        batch: Batch,
    },
    /// Delete snapshots. This cannot be undone.
    #[command(alias = "rm")]
    Delete {
        /// Names, or patterns like 'disk@night-*'.
        #[arg(value_name = "VOLUME@SNAPSHOT", required = true)]
        names: Vec<SnapshotName>,
        /// Delete them even if they are being read.
        #[arg(long)]
        force: bool,
        /// Delete them even if they have clones or readers. They stay under another name until these are gone.
        #[arg(long, conflicts_with = "force")]
        when_unused: bool,
        #[command(flatten)]
        batch: Batch,
        #[command(flatten)]
        missing: IfExists,
    },
    /// Reset volumes to snapshots. Everything written since then is lost, unless they have a history.
    #[command(visible_alias = "rollback")]
    Restore {
        /// Names, or patterns like 'db-*@monday'; one snapshot for each volume.
        #[arg(value_name = "VOLUME@SNAPSHOT", required = true)]
        names: Vec<SnapshotName>,
        #[command(flatten)]
        batch: Batch,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Bisect {
    /// Several volumes are tested as of the same second.
    #[arg(value_name = "VOLUME", required = true)]
    pub(crate) names: Vec<String>,
    /// A shell command that succeeds before the damage, and fails after it.
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) good: String,
    /// The first second to search, from which on the command succeeds [default: the beginning of the history]
    #[arg(long, value_name = "TIME")]
    pub(crate) from: Option<Second>,
    /// The last second to search [default: now]
    #[arg(long, value_name = "TIME")]
    pub(crate) to: Option<Second>,
    /// Give the command devices like /dev/nbd0 in place of NBD URIs. Needs root.
    #[arg(long)]
    pub(crate) attach: bool,
}

#[derive(Debug, Args)]
pub(crate) struct VolumeFilter {
    /// Names, or patterns like 'test-*' [default: all]
    #[arg(value_name = "VOLUME")]
    pub(crate) patterns: Vec<String>,
    /// Sizes are sorted with the largest first [default: name]
    #[arg(long, value_name = "COLUMN")]
    pub(crate) sort: Option<VolumeOrder>,
    /// Only volumes that a program has open.
    #[arg(long)]
    pub(crate) in_use: bool,
    /// The deleted volumes that can be brought back.
    #[arg(long, conflicts_with = "in_use")]
    pub(crate) deleted: bool,
    #[command(flatten)]
    pub(crate) labels: LabelFilter,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum VolumeOrder {
    Name,
    Size,
    Used,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum SnapshotOrder {
    Volume,
    Created,
    Size,
    Frees,
}

/// How long to wait for the program that has a volume in use.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RequestLimit {
    /// How long to wait for the program that has the volume in use.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct CreateVolume {
    /// Letters, digits, '.', '_' and '-'.
    pub(crate) name: String,
    /// A number with a unit, like 10GiB; rounded up to a multiple of 4 KiB. Space is used only as
    /// data is written.
    pub(crate) size: Bytes,
    #[command(flatten)]
    pub(crate) rounding: Rounding,
    #[command(flatten)]
    pub(crate) layers: Layers,
    #[command(flatten)]
    pub(crate) start: Start,
}

#[derive(Debug, Args)]
pub(crate) struct CloneVolume {
    #[arg(value_name = "VOLUME[@SNAPSHOT]")]
    pub(crate) source: Source,
    #[arg(value_name = "NEW_NAME")]
    pub(crate) name: String,
    /// With --as-of: more volumes to clone as of the same second, each followed by its new name.
    #[arg(value_name = "VOLUME NEW_NAME", requires = "as_of")]
    pub(crate) more: Vec<String>,
    /// Clone the volume as it was at this second, like 14:03:07 or '10 minutes ago'; see 'volume history'.
    #[arg(long, value_name = "TIME")]
    pub(crate) as_of: Option<Second>,
    /// Make it at least this large, like 20GiB [default: as large as its source]
    #[arg(long)]
    pub(crate) size: Option<Bytes>,
    #[command(flatten)]
    pub(crate) rounding: Rounding,
    #[command(flatten)]
    pub(crate) replication: Replication,
    #[command(flatten)]
    pub(crate) start: Start,
}

/// What a new volume or clone begins with.
#[derive(Debug, Args)]
pub(crate) struct Start {
    #[command(flatten)]
    pub(crate) settings: Settings,
    #[command(flatten)]
    pub(crate) schedules: Schedules,
    /// The backup store [default: the only one]
    #[arg(long, requires = "backups")]
    pub(crate) store: Option<String>,
    #[command(flatten)]
    pub(crate) existing: IfNotExists,
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let time = duration(text).ok().filter(|time| (1..=86400).contains(&time.as_secs()));
    time.ok_or("write a time like 5m, or a number of seconds from 1 to 86400")
}
