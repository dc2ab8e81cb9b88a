//! The arguments of the commands for peers and for the Raft group.

use std::time::Duration;

use clap::Subcommand;
use torus_client::clock::duration;
use torus_client::peer_name::PeerName;

use crate::ctl::dry_run::DryRun;
use crate::ctl::repeat::IfExists;

#[derive(Debug, Subcommand)]
pub(crate) enum PeerCommand {
    /// List the disks: state, vote, used space, device
    #[command(alias = "ls")]
    List,
    /// Change what a daemon logs, until it is restarted
    LogLevel {
        peer: PeerName,
        /// A level, a list like info,torus=debug, or 'default'
        filter: String,
    },
    /// Add disks, so that they store blocks
    ///
    /// A daemon that waits for a cluster joins this one first. So does one that was removed: it keeps its
    /// blocks.
    Add {
        #[arg(value_name = "PEER", required_unless_present = "all_peers")]
        peers: Vec<PeerName>,
        /// Add every disk that is up
        #[arg(long, conflicts_with = "peers")]
        all_peers: bool,
    },
    /// Move all blocks off disks, for maintenance
    ///
    /// The disks stay in the cluster; 'torusctl peer add' uses them again. Can be interrupted and
    /// repeated.
    Drain {
        #[arg(value_name = "PEER", required = true)]
        peers: Vec<PeerName>,
        /// Return at once; the blocks move in the background
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove disks for good
    ///
    /// Moves their blocks to other disks, then removes them from the cluster. Can be interrupted
    /// and repeated.
    #[command(alias = "rm")]
    Remove {
        #[arg(value_name = "PEER", required = true)]
        peers: Vec<PeerName>,
        /// Remove disks that are down: their blocks are rebuilt from the other copies. Proceed even if too few
        /// disks are left for all copies
        #[arg(long)]
        force: bool,
        /// Proceed even if these disks held the only copy of some data; that data is lost. Only for admins
        #[arg(long, requires = "force")]
        lose_data: bool,
        #[command(flatten)]
        missing: IfExists,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Replace a disk by another: add the new one, remove the old one
    Replace {
        #[arg(value_name = "OLD")]
        old: PeerName,
        #[arg(value_name = "NEW")]
        new: PeerName,
        /// The old disk is down: copy its blocks from the other copies
        #[arg(long)]
        force: bool,
        /// Proceed even if the old disk held the only copy of some data; that data is lost. Only for admins
        #[arg(long, requires = "force")]
        lose_data: bool,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Check whether disks can be stopped now: exit code 0 if all volumes stay available
    ///
    /// The name of a host means all its disks. Hosts in maintenance and sick disks count as down.
    OkToStop {
        #[arg(value_name = "PEER", required = true)]
        peers: Vec<PeerName>,
    },
    /// Give a disk a vote on the metadata
    ///
    /// Votes are given automatically; this is for choosing who has one.
    Promote {
        #[arg(value_name = "PEER")]
        peer: PeerName,
        /// The disk that gives up its vote [default: one that is down]
        #[arg(long, value_name = "PEER")]
        instead_of: Option<PeerName>,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Forget the faults of a disk, after their cause was mended
    ///
    /// A disk that was failing gets single copies again.
    ClearFaults {
        #[arg(value_name = "PEER")]
        peer: PeerName,
    },
    /// List the background workers of the disks, or pause, resume or run one
    Workers {
        /// Only this disk, or those of this host [default: all]
        peer: Option<PeerName>,
        /// Stop a worker until it is resumed or its daemon is restarted
        #[arg(long, value_name = "WORKER", group = "action")]
        pause: Option<String>,
        /// Let a paused worker go on
        #[arg(long, value_name = "WORKER", group = "action")]
        resume: Option<String>,
        /// Run a worker now, even if it is paused, and wait: exit code 0 if it has done its work
        #[arg(long, value_name = "WORKER", group = "action")]
        run: Option<String>,
        /// How long to wait for the end of a run [default: no limit]
        #[arg(long, value_name = "TIME", value_parser = duration, requires = "action")]
        timeout: Option<Duration>,
    },
    /// List the blocks on a disk
    Blocks {
        #[arg(value_name = "PEER")]
        peer: PeerName,
        /// Show the disks that should hold each block
        #[arg(long)]
        with_places: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members of the Raft group
    #[command(alias = "ls")]
    List,
    /// Show the state of the Raft group: leader, log, majority
    Status,
    /// Remove a member from the Raft group only; its blocks stay where they are
    #[command(alias = "rm")]
    Remove {
        #[arg(value_name = "PEER")]
        member: PeerName,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Set how many members may vote: 1, 3, 5, 7 or 9
    Voters {
        #[arg(value_name = "NUMBER")]
        number: u32,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Hand the leadership to another member
    TransferLeader {
        /// The new leader [default: the member with the newest log]
        #[arg(value_name = "PEER")]
        member: Option<PeerName>,
    },
}
