//! The arguments of the commands for schedules, backups and mirrors.

use crate::ctl::batch::{Batch, Names};
use crate::ctl::repeat::{IfExists, IfNotExists};

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use torus_backup::Schedule;
use torus_client::Failure;
use torus_client::backups::schedules::{NewSchedule, TimeOfDay, check_time};
use torus_client::backups::stores::{NewStore, StoreChange};
use torus_client::backups::{Backups, Fill, offline};
use torus_client::clock::duration;
use torus_frontend::serve::Sockets;

const BACKUP_EXAMPLES: &str = "\
Examples:
  torusctl backup store add file:///mnt/nas
  torusctl backup create db
  torusctl volume set db --backups \"daily:7 weekly:4\"
  torusctl backup default --backups \"daily:7\" --at 02:30
  torusctl backup restore db@2026-12-20 --as db-restored";

const OFFLINE_EXAMPLES: &str = "\
These take the address and the keys of the store, as 'torusctl backup store add' does. \
A directory can be given by its path.

Examples:
  torusctl backup offline list s3://bucket/offsite --s3-keys keys --passphrase-file passphrase
  torusctl backup offline export /mnt/nas db db.img
  torusctl backup offline serve /mnt/nas db@2026-12-20";

const MIRROR_EXAMPLES: &str = "\
Both clusters need the same store: see 'torusctl backup store add'.

Examples:
  torusctl mirror add db --to site2    on the first cluster
  torusctl mirror follow db            on the second
  torusctl mirror demote db            on the first, to move over
  torusctl mirror promote db           on the second";

#[derive(Debug, Subcommand)]
#[command(after_help = BACKUP_EXAMPLES)]
pub(crate) enum BackupCommand {
    /// Add, change, list and remove the places where backups are kept.
    #[command(subcommand)]
    Store(StoreCommand),
    /// Back up volumes now, even while they are in use.
    Create {
        #[command(flatten)]
        names: Names,
        #[command(flatten)]
        target: Destination,
        /// Send all data, and share nothing with earlier backups.
        #[arg(long)]
        full: bool,
        /// Return as soon as the snapshots are taken.
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        batch: Batch,
    },
    /// Set or show the schedules for volumes that have none of their own, also for future ones.
    Default {
        /// Only for the volumes with this label. That comes before the default of the cluster.
        #[arg(long, value_name = "KEY[=VALUE]", value_parser = label)]
        label: Option<String>,
        #[command(flatten)]
        schedules: Schedules,
        /// The backup store [default: the only one]
        #[arg(long, requires = "backups")]
        store: Option<String>,
    },
    /// Show the schedules, the last good backups, and what is running.
    Status {
        /// Names, or patterns like 'db-*' [default: all]
        #[arg(value_name = "VOLUME")]
        names: Vec<String>,
    },
    /// List the backups in a store.
    #[command(alias = "ls")]
    List(Backups),
    /// Read backups completely, and check them.
    Verify(Backups),
    /// Create volumes from backups, by default from the newest. They can be used at once.
    Restore {
        #[command(flatten)]
        backups: Backups,
        /// All volumes that this cluster lacks, with their schedules.
        #[arg(long, conflicts_with_all = ["names", "to", "label"])]
        all: bool,
        /// Give the volume another name.
        #[arg(long = "as", value_name = "NEW_NAME")]
        to: Option<String>,
        #[command(flatten)]
        fill: Fill,
        #[command(flatten)]
        existing: IfNotExists,
        /// Only list the backups that would be restored, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete backups. All others stay complete. This cannot be undone.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        backups: Backups,
        /// Only list what the names select, and change nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        missing: IfExists,
    },
    /// Free the space that no backup needs, and delete old backups of this cluster with --keep.
    Prune {
        #[command(flatten)]
        backups: Backups,
        #[command(flatten)]
        pruning: Pruning,
    },
    /// Wait for the backups, restores and imports that are running.
    Wait {
        /// Names, or patterns like 'db-*' [default: all]
        #[arg(value_name = "VOLUME")]
        names: Vec<String>,
    },
    /// Stop the running backups of volumes, or else their restores or imports.
    Cancel {
        #[command(flatten)]
        names: Names,
        /// Give up the data that a restore or an import has not copied yet. Reading it will fail.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        batch: Batch,
    },
    /// Use a store without a cluster, on any machine: list it, or get an image or single files.
    #[command(subcommand)]
    Offline(OfflineCommand),
}

#[derive(Debug, Subcommand)]
#[command(after_help = OFFLINE_EXAMPLES)]
pub(crate) enum OfflineCommand {
    /// List the backups in a store.
    #[command(alias = "ls")]
    List(offline::Backups),
    /// Read backups completely, and check them.
    Verify(offline::Backups),
    /// Write a backup to a raw image.
    Export {
        #[command(flatten)]
        backup: offline::Backup,
        /// The file to write; - is standard output.
        file: PathBuf,
        /// Replace the file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Serve a backup read-only over NBD, until Ctrl-C. Only what is read is downloaded.
    Serve {
        #[command(flatten)]
        backup: offline::Backup,
        #[command(flatten)]
        sockets: Sockets,
    },
    /// Delete backups. All others stay complete. This cannot be undone.
    #[command(alias = "rm")]
    Delete(offline::Backups),
    /// Free the space that no backup needs, and delete old backups with --keep.
    Prune {
        #[command(flatten)]
        backups: offline::Backups,
        #[command(flatten)]
        pruning: Pruning,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Pruning {
    /// Delete those that these rules do not keep, like "daily:7 weekly:4".
    #[arg(long, value_name = "SCHEDULE")]
    pub(crate) keep: Option<Schedule>,
    /// Only show which backups would be deleted.
    #[arg(long, requires = "keep")]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Schedules {
    /// When to take snapshots and how many to keep, like "hourly:24 daily:7 weekly:4", or 'off'. A volume can go back to 'default'.
    #[arg(long, value_name = "SCHEDULE")]
    pub(crate) snapshots: Option<NewSchedule>,
    /// When to make backups and how many to keep, in the same form.
    #[arg(long, value_name = "SCHEDULE")]
    pub(crate) backups: Option<NewSchedule>,
    #[command(flatten)]
    pub(crate) time: TimeOfDay,
}

impl Schedules {
    pub(crate) fn given(&self) -> impl Iterator<Item = &NewSchedule> {
        self.backups.iter().chain(&self.snapshots)
    }

    pub(crate) fn check(&self) -> Result<(), Failure> {
        check_time(self.time.at.is_some(), [&self.snapshots, &self.backups])
    }
}

/// In one spelling, as it names its default.
fn label(text: &str) -> Result<String, &'static str> {
    let parts: Vec<_> = text.splitn(2, '=').map(str::trim).collect();
    let is_valid =
        |part: &&str| (1..=255).contains(&part.len()) && !part.contains(char::is_control);
    parts
        .iter()
        .all(is_valid)
        .then(|| parts.join("="))
        .ok_or("write KEY or KEY=VALUE, like tier=gold")
}

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Add a new store, or one that has backups. All hosts must mount a directory.
    Add {
        #[command(flatten)]
        existing: IfNotExists,
        #[command(flatten)]
        new: NewStore,
    },
    /// Change the address, the keys, the passphrase or the options of a store.
    Set {
        /// Its name or its URL.
        #[arg(value_name = "STORE")]
        name: String,
        #[command(flatten)]
        change: StoreChange,
    },
    /// List the stores.
    #[command(alias = "ls")]
    List,
    /// Forget a store. Its backups stay in it.
    #[command(alias = "rm")]
    Remove {
        /// Its name or its URL.
        #[arg(value_name = "STORE")]
        name: String,
        #[command(flatten)]
        missing: IfExists,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Destination {
    /// The backup store [default: the only one]
    #[arg(long)]
    pub(crate) store: Option<String>,
    /// Snapshot all these volumes at the same moment. One program must serve those that are in use.
    #[arg(long)]
    pub(crate) together: bool,
}

#[derive(Debug, Subcommand)]
#[command(after_help = MIRROR_EXAMPLES)]
pub(crate) enum MirrorCommand {
    /// Send the changes of volumes to a second cluster. Their copies show the same moment.
    Add {
        #[command(flatten)]
        names: Names,
        /// The store that the second cluster reads [default: the only one]
        #[arg(long, alias = "store", value_name = "STORE")]
        to: Option<String>,
        /// How old the copy may be.
        #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
        every: Duration,
        /// The name of the mirror [default: that of the first volume]
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        batch: Batch,
        #[command(flatten)]
        existing: IfNotExists,
    },
    /// On the second cluster: create the volumes of a mirror, and keep them current.
    Follow {
        mirror: String,
        /// The store that the first cluster writes [default: the only one]
        #[arg(long, alias = "store", value_name = "STORE")]
        from: Option<String>,
        #[command(flatten)]
        existing: IfNotExists,
    },
    /// List the mirrors with their roles and the age of their copies.
    #[command(alias = "ls")]
    List {
        /// Names of mirrors or of their volumes, or patterns like 'db-*' [default: all]
        #[arg(value_name = "MIRROR|VOLUME")]
        names: Vec<String>,
    },
    /// Make this side the standby, after sending its last changes.
    Demote {
        mirror: String,
        /// After the other side was promoted by force: drop the writes that it lacks.
        #[arg(long)]
        discard: bool,
    },
    /// Make this side the primary. The other side must have been demoted.
    Promote {
        mirror: String,
        /// The other side is lost: continue from the last complete copy.
        #[arg(long)]
        force: bool,
    },
    /// End a mirror on this side. Its volumes stay, and can be written.
    #[command(alias = "rm")]
    Remove {
        /// The name of the mirror, or all its volumes as for 'mirror add'.
        #[arg(value_name = "MIRROR|VOLUME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        missing: IfExists,
    },
}
