//! The arguments of `torusctl`.

mod backups;
mod cluster;
mod disks;
mod help;
mod metadata;
mod monitoring;
mod notify;
mod peers;
mod tokens;
mod users;
mod volumes;

use std::convert::Infallible;
use std::str::FromStr;
use std::time::Duration;

pub(crate) use backups::{
    BackupCommand, Destination, MirrorCommand, OfflineCommand, Pruning, Schedules, StoreCommand,
};
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
pub(crate) use cluster::{
    ClusterCommand, HealAfter, MaintenanceArguments, NewSetting, RebuildRate, Setting, Switch,
};
pub(crate) use disks::{DiskCommand, HostCommand, Loss, NewDisk, NewHost};
pub(crate) use metadata::{MetadataCommand, RecoverArguments};
pub(crate) use monitoring::{EventsArguments, IostatArguments, VolumeSettings};
pub(crate) use notify::NotifyCommand;
pub(crate) use peers::{MemberCommand, PeerCommand};
pub(crate) use tokens::TokenCommand;
use torus_blockstore::{BlockSpec, DiskClass};
use torus_client::address::Address;
use torus_client::clock::duration;
use torus_client::credentials::SecurityArguments;
use torus_client::peer_name::PeerName;
use torus_client::size::Bytes;
use torus_client::status::space::ClassChoice;
use torus_client::volume_key::KeyArguments;
use torus_client::volumes::settings::optional;
pub(crate) use users::{AuditArguments, AuthorityCommand, CredentialsCommand};
pub(crate) use volumes::{
    Bisect, CloneVolume, CreateVolume, SnapshotCommand, SnapshotOrder, Start, VolumeCommand,
    VolumeFilter, VolumeOrder,
};

use super::batch::LabelFilter;
use super::dry_run::DryRun;

/// Those of a new cluster.
pub(crate) const BLOCK_SIZE: &str = "512KiB";
pub(crate) const BLOCK_SPEC: &str = "crc";

/// Manage a Torus cluster.
#[derive(Debug, Parser)]
#[command(
    name = "torusctl",
    version = crate::VERSION,
    disable_help_subcommand = true,
    defer(help::with_groups),
    after_help = "'torusctl help COMMAND' shows more about a command."
)]
pub struct Arguments {
    /// Hosts of the cluster; one that answers is enough
    #[arg(
        short = 'C',
        long,
        global = true,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "TORUS_CLUSTER",
        default_values_t = torus_client::local_daemons::local_addresses()
    )]
    pub(crate) cluster: Vec<Address>,
    #[command(flatten)]
    pub(crate) security: SecurityArguments,
    #[command(flatten)]
    pub(crate) key: KeyArguments,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Read what one daemon knows, which may be old; works without a majority
    #[arg(long, global = true)]
    pub(crate) stale: bool,
    /// Only for an error message: CoreOS Torus needed etcd.
    #[arg(long, global = true, hide = true, value_name = "HOST:PORT", value_parser = no_etcd)]
    pub(crate) etcd: Option<Infallible>,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Give volumes to the controller, and print their claims for 'kubectl create -f -'
    Claims(torus_csi::claims::Adoption),
}

impl Command {
    /// Whether it only reads the metadata, so that the knowledge of one daemon is enough.
    pub(crate) fn only_reads(&self) -> bool {
        match self {
            Self::Member(command) => matches!(command, MemberCommand::List | MemberCommand::Status),
            Self::Peer(command) => {
                matches!(command, PeerCommand::List | PeerCommand::Blocks { .. })
            }
            Self::Ring(command) => !matches!(
                command,
                RingCommand::SetReplication { .. } | RingCommand::SetWeight { .. }
            ),
            Self::Cluster(command) => matches!(command, ClusterCommand::Get),
            Self::Volume(command) => {
                matches!(command, VolumeCommand::List(_) | VolumeCommand::Info { .. })
            }
            Self::Snapshot(command) => matches!(command, SnapshotCommand::List { .. }),
            Self::Status(_) | Self::Health | Self::Version | Self::Completion { .. } => true,
            Self::Backup(command) => {
                matches!(
                    command,
                    BackupCommand::Status { .. } | BackupCommand::Store(StoreCommand::List)
                )
            }
            Self::Host(command) => matches!(command, HostCommand::List),
            Self::Kubernetes(_) => false,
            Self::Notify(command) => matches!(command, NotifyCommand::List),
            Self::Mirror(command) => matches!(command, MirrorCommand::List { .. }),
            Self::Token(command) => matches!(command, TokenCommand::List),
            Self::Client(command) | Self::Credentials(command) => {
                matches!(command, CredentialsCommand::List { .. })
            }
            Self::Audit(_) | Self::Events(_) | Self::Space(_) => true,
            Self::Authority(_)
            | Self::Disk(_)
            | Self::Scrub { .. }
            | Self::Wait(_)
            | Self::Init(_)
            | Self::Metadata(_)
            | Self::Recover(_)
            | Self::Watch(_)
            | Self::Top(_)
            | Self::Iostat(_)
            | Self::Network
            | Self::Console
            | Self::Login { .. } => false,
        }
    }
}

fn no_etcd(_: &str) -> Result<Infallible, &'static str> {
    Err("no etcd is needed: daemons find each other by --join, torusctl by -C")
}

/// In the order in which people need them.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a cluster of daemons that were started by hand
    Init(InitArguments),
    /// Show the health of the cluster, and what to do about problems
    Status(StatusArguments),
    /// Check the cluster in scripts: exit code 0 healthy, 1 degraded, 2 unavailable
    Health,
    /// Show the usable, used and free space; quick even while hosts are down
    Space(SpaceArguments),
    /// Show the busiest volumes and the disks, and update the screen
    Top(LabelFilter),
    /// Print the requests, throughput and latency of volumes
    Iostat(IostatArguments),
    /// Show the round trip, the loss and the packet size between all hosts
    Network,
    /// Show what has happened to the cluster, and who changed what
    #[command(alias = "log")]
    Events(EventsArguments),
    /// Get mail, or have a webhook or a program called, when a problem begins or ends
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Print a link that opens the console in a browser, and logs you in
    Console,
    /// Print a password for the console, or a token for the HTTP API
    Login {
        /// Print a token that is valid for this long, like 90days; clients can get one too [default: 12h]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Wait until the cluster is healthy and all data has all its copies
    Wait(WaitArguments),
    /// Add, drain, remove and list the disks of any host
    ///
    /// A peer is a disk with its daemon. PEER is its ID or its address, as 'torusctl peer list' shows them.
    #[command(subcommand)]
    Peer(PeerCommand),
    /// Create a cluster on this host, join or leave one, and list its hosts
    #[command(subcommand)]
    Host(HostCommand),
    /// Add, replace, remove and list the disks of this host
    #[command(subcommand)]
    Disk(DiskCommand),
    /// Create and manage volumes
    #[command(subcommand, alias = "block")]
    Volume(VolumeCommand),
    /// Create, restore and delete snapshots of volumes
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Back up volumes to S3, SSH or a folder, and restore them
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Keep a current copy of volumes in a second cluster
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Turn restored or promoted volumes into claims of Kubernetes
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    /// Set the number of copies and other defaults, and begin or end maintenance
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Verify all copies now, and repair damaged ones
    ///
    /// Hosts also do this by themselves, so that each copy is verified every two weeks.
    Scrub {
        /// Only the copies on the disks with these IDs or addresses
        #[arg(value_name = "DISK")]
        peers: Vec<PeerName>,
        /// Only the blocks of this volume
        #[arg(long, value_name = "NAME")]
        volume: Option<String>,
        /// Only show the progress of the background scrub
        #[arg(long, conflicts_with_all = ["peers", "volume"])]
        status: bool,
    },
    /// Print changes of the cluster as they happen
    Watch(WatchArguments),
    /// Back up and restore the metadata of the cluster
    #[command(subcommand)]
    Metadata(MetadataCommand),
    /// Create tokens, with which daemons that are started by hand join
    #[command(subcommand)]
    Token(TokenCommand),
    /// Allow a program or a person to use some volumes, or to operate the cluster
    #[command(subcommand)]
    Client(CredentialsCommand),
    /// Let a person or a program use volumes, or operate the cluster; also called 'client'
    #[command(subcommand)]
    Credentials(CredentialsCommand),
    /// Replace the key that signs all credentials, as after the theft of a disk or a host
    #[command(subcommand)]
    Authority(AuthorityCommand),
    /// Show the audit trail of changes by users; by default the last thousand
    Audit(AuditArguments),
    /// Restart the cluster from one host when most hosts are lost for good
    Recover(RecoverArguments),
    /// Inspect and change the ring, which gives each disk its share of the blocks
    #[command(subcommand)]
    Ring(RingCommand),
    /// Inspect and change the Raft group that keeps the metadata
    ///
    /// For everyday work use 'torusctl peer': it takes care of the Raft group too.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Print a script that completes commands in a shell
    Completion { shell: Shell },
    /// Print the version
    Version,
}

#[derive(Debug, Args)]
pub(crate) struct InitArguments {
    /// Copies of each block [default: 3, or 2 with fewer than three disks]
    #[arg(long = "copies", visible_alias = "replication", value_name = "COPIES")]
    pub(crate) replication: Option<u32>,
    /// Do not add the disks yet: 'torusctl peer add' does
    #[arg(long)]
    pub(crate) no_ring: bool,
    /// Bytes in a block: a power of two from 64KiB to 32MiB
    #[arg(long, value_name = "SIZE", default_value = BLOCK_SIZE)]
    pub(crate) block_size: Bytes,
    /// Block layers of new volumes, outermost first
    #[arg(long, value_name = "SPEC", default_value = BLOCK_SPEC)]
    pub(crate) block_spec: BlockSpec,
    /// How many disks may vote on the metadata: 1, 3, 5, 7 or 9 [default: 5]
    #[arg(long, value_name = "NUMBER")]
    pub(crate) voters: Option<u32>,
    /// For scripts that may run early or twice: wait for the daemon, and accept a cluster that exists
    #[arg(long, conflicts_with = "no_ring")]
    pub(crate) unattended: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    /// Print only problems; exit code 0 healthy, 1 degraded, 2 unavailable
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SpaceArguments {
    /// For volumes on disks of this class, like ssd, or on 'any' [default: as for new volumes]
    #[arg(long, value_name = "CLASS", value_parser = optional::<DiskClass>)]
    pub(crate) class: Option<ClassChoice>,
    /// For volumes with this many copies [default: as set for the cluster]
    #[arg(long = "copies", visible_alias = "replication", value_name = "COPIES")]
    pub(crate) replication: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct WaitArguments {
    /// What to wait for; there is nothing else yet
    #[arg(long, required = true)]
    pub(crate) healthy: bool,
    /// Fail after this time, such as 10m
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct WatchArguments {
    /// What to watch [default: everything]
    #[arg(value_name = "KIND", value_enum)]
    pub(crate) kinds: Vec<WatchKind>,
    /// Start after this revision, without listing what exists
    #[arg(long, value_name = "REVISION")]
    pub(crate) from: Option<u64>,
}

/// What can be watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum WatchKind {
    /// The settings of the cluster
    Cluster,
    /// The ring
    #[value(alias = "rings")]
    Ring,
    /// Peers that join, change or leave
    #[value(alias = "peer")]
    Peers,
    /// Volumes, except their checkpoints and locks
    #[value(alias = "volume")]
    Volumes,
    /// Checkpoints of volumes
    #[value(alias = "head")]
    Heads,
    /// Who has a volume open
    #[value(alias = "lock")]
    Locks,
    /// Sessions of clients
    #[value(alias = "session")]
    Sessions,
    /// The Raft group
    #[value(alias = "member")]
    Members,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RingCommand {
    /// Show the ring
    #[command(alias = "show")]
    Get,
    /// The same as 'torusctl cluster set copies'
    SetReplication {
        #[arg(value_name = "COPIES")]
        replication: u32,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Set the share of peers; without this, it follows their size
    SetWeight {
        /// Such as 2=500GiB
        #[arg(value_name = "PEER=SIZE", required = true)]
        weights: Vec<Weight>,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Correct the shares of the peers, so that unequal hosts fill evenly
    Balance {
        /// Only show what would move
        #[arg(long)]
        dry_run: bool,
    },
    /// Show what would move if peers were added, removed or reweighted; this changes nothing
    Plan {
        /// A peer that would be added
        #[arg(long, value_name = "PEER")]
        add: Vec<PeerName>,
        /// A peer that would be removed
        #[arg(long, value_name = "PEER")]
        remove: Vec<PeerName>,
        /// A peer whose share would change, such as 2=500GiB
        #[arg(long, value_name = "PEER=SIZE")]
        weight: Vec<Weight>,
    },
    /// Show which peers store a part of a volume, and why
    Explain {
        #[arg(value_name = "VOLUME")]
        volume: String,
        /// In bytes, such as 1GiB
        #[arg(value_name = "OFFSET")]
        offset: Bytes,
    },
}

/// A peer and its new weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Weight {
    pub(crate) peer: PeerName,
    pub(crate) size: Bytes,
}

impl FromStr for Weight {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (peer, size) = text.split_once('=').ok_or("write PEER=SIZE, such as 2=500GiB")?;
        Ok(Self {
            peer: peer.parse().map_err(|error| format!("{error}"))?,
            size: size.parse().map_err(|error| format!("{error}"))?,
        })
    }
}

#[cfg(test)]
mod tests;
