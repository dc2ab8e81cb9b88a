//! The arguments of the commands for schedules, backups and mirrors.

use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};
use torus_backup::{Schedule, ScheduleError};
use torus_client::backups::stores::{NewAddress, NewStore, StoreAccess};
use torus_client::backups::{Backups, Fill};
use torus_client::clock::duration;

const BACKUP_EXAMPLES: &str = "\
Examples:
  torusctl backup store add file:///mnt/nas
  torusctl backup create db
  torusctl volume set db --backups \"daily:7 weekly:4\"
  torusctl backup restore db --as db-restored";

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
        /// Names, or patterns like 'db-*'.
        #[arg(value_name = "VOLUME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: Destination,
        /// Send all data, and share nothing with earlier backups.
        #[arg(long)]
        full: bool,
        /// Return as soon as the snapshots are taken.
        #[arg(long)]
        no_wait: bool,
    },
    /// Show the schedules, the last good backups, and what is running.
    Status {
        /// Names, or patterns like 'db-*' [default: all]
        #[arg(value_name = "VOLUME")]
        names: Vec<String>,
    },
    /// List the backups in a store.
    List(Backups),
    /// Read backups completely, and check them.
    Verify(Backups),
    /// Create volumes from backups, by default from the newest. They can be used at once.
    Restore {
        #[command(flatten)]
        backups: Backups,
        /// All volumes that this cluster lacks, with their schedules.
        #[arg(long, conflicts_with_all = ["names", "to"])]
        all: bool,
        /// Give the volume another name.
        #[arg(long = "as", value_name = "NEW_NAME")]
        to: Option<String>,
        #[command(flatten)]
        fill: Fill,
    },
    /// Delete backups. All others stay complete. This cannot be undone.
    Delete(Backups),
    /// Free the space that no backup needs, and delete old backups of this cluster with --keep.
    Prune {
        #[command(flatten)]
        backups: Backups,
        /// Delete those that these rules do not keep, like "daily:7 weekly:4".
        #[arg(long, value_name = "SCHEDULE")]
        keep: Option<Schedule>,
        /// Only show which backups would be deleted.
        #[arg(long, requires = "keep")]
        dry_run: bool,
    },
    /// Wait for the backups, restores and imports that are running.
    Wait {
        /// Names, or patterns like 'db-*' [default: all]
        #[arg(value_name = "VOLUME")]
        names: Vec<String>,
    },
    /// Stop the running backups of volumes, or else their restores or imports.
    Cancel {
        /// Names, or patterns like 'db-*'.
        #[arg(value_name = "VOLUME", required = true)]
        names: Vec<String>,
        /// Give up the data that a restore or an import has not copied yet. Reading it will fail.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Add a new store, or one that has backups.
    Add(NewStore),
    /// Change the address, the keys, the rate or the verification of a store.
    Set {
        /// Its name or its URL.
        #[arg(value_name = "STORE")]
        name: String,
        #[command(flatten)]
        address: NewAddress,
        #[command(flatten)]
        access: StoreAccess,
    },
    /// List the stores.
    List,
    /// Forget a store. Its backups stay in it.
    Remove {
        /// Its name or its URL.
        #[arg(value_name = "STORE")]
        name: String,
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
        /// Names, or patterns like 'db-*'.
        #[arg(value_name = "VOLUME", required = true)]
        names: Vec<String>,
        /// The store that the second cluster reads [default: the only one]
        #[arg(long, alias = "store", value_name = "STORE")]
        to: Option<String>,
        /// How old the copy may be.
        #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
        every: Duration,
        /// The name of the mirror [default: that of the first volume]
        #[arg(long)]
        name: Option<String>,
    },
    /// On the second cluster: create the volumes of a mirror, and keep them current.
    Follow {
        mirror: String,
        /// The store that the first cluster writes [default: the only one]
        #[arg(long, alias = "store", value_name = "STORE")]
        from: Option<String>,
    },
    /// List the mirrors with their roles and the age of their copies.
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
    Remove {
        /// The name of the mirror, or all its volumes as for 'mirror add'.
        #[arg(value_name = "MIRROR|VOLUME", required = true)]
        names: Vec<String>,
    },
}

/// A schedule, or 'off'.
#[derive(Clone, Debug)]
pub(crate) struct NewSchedule(pub(crate) Option<Schedule>);

impl FromStr for NewSchedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        (text.trim() != "off").then(|| text.parse()).transpose().map(Self)
    }
}
