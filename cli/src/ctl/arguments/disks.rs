//! The arguments of the commands for this host and its disks.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use torus_blockstore::DiskClass;
use torus_client::address::Address;
use torus_client::clock::duration;
use torus_client::credentials::token::HostTicket;
use torus_client::size::StoreSize;

use crate::ctl::dry_run::DryRun;

const HOST_EXAMPLES: &str = "\
Examples:
  node1$ sudo torusctl host init /dev/sdb
  node2$ sudo torusctl host join TICKET /dev/sdb
  node3$ sudo torusctl host join TICKET /srv/torus --size 200GiB";

#[derive(Debug, Subcommand)]
#[command(after_help = HOST_EXAMPLES)]
pub(crate) enum HostCommand {
    /// Create a cluster on this host, and print the line with which others join
    ///
    /// Formats the disk if it is a device, and starts a daemon for it, now and at every boot. Gives this host
    /// and you credentials. Can be interrupted and repeated.
    Init(NewHost),
    /// Add this host to a cluster
    ///
    /// Sets the host up as 'init' does. Volumes get a second copy with the second host, and a third
    /// with the third. Can be interrupted and repeated.
    Join {
        /// What 'torusctl host init' or 'torusctl host ticket' has printed
        ticket: HostTicket,
        #[command(flatten)]
        host: NewHost,
    },
    /// Print the line with which further hosts join
    Ticket {
        /// How long it is valid, like 30m or 2days
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        ttl: Duration,
    },
    /// List the hosts of the cluster
    #[command(alias = "ls")]
    List,
    /// Take this host out of its cluster for good
    ///
    /// Moves its data to the other hosts, stops its services, and revokes its credentials. Deletes nothing on
    /// its disks. Can be interrupted and repeated. For a host that is dead, run 'torusctl peer remove HOST
    /// --force' on another.
    Leave {
        /// Leave even if a disk of this host has failed, or too few hosts are left for all copies
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NewHost {
    /// A blank device like /dev/sdb, or an empty folder
    #[arg(value_name = "DEVICE|DIR")]
    pub(crate) disk: PathBuf,
    /// The IP address or name by which other hosts reach this one [default: the one that it uses for them]
    #[arg(long, value_name = "HOST")]
    pub(crate) address: Option<Address>,
    /// Space to use [default: 80% of the disk, or half of what is free on the system's disk]
    #[arg(long, value_name = "SIZE")]
    pub(crate) size: Option<StoreSize>,
    /// The class of the disk, which volumes can choose [default: ssd or hdd, as the kernel says]
    #[arg(long, value_name = "CLASS")]
    pub(crate) class: Option<DiskClass>,
    /// Erase a device that has partitions or a file system, after asking
    #[arg(long)]
    pub(crate) wipe: bool,
    /// Do not ask
    #[arg(long, requires = "wipe")]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DiskCommand {
    /// List the disks of this host, with their services, and its unused devices
    #[command(alias = "ls")]
    List,
    /// Store blocks on another disk of this host
    ///
    /// Formats and mounts the disk if it is a device. Starts a daemon for it, now and at every boot, and
    /// adds it to the cluster. It gets a free port, and the settings of /etc/torus/torusd.toml. Can be
    /// interrupted and repeated.
    Add {
        /// A blank device like /dev/sdb, or an empty directory on a mounted disk
        #[arg(value_name = "DEVICE|DIR")]
        dir: PathBuf,
        #[command(flatten)]
        new: NewDisk,
    },
    /// Replace a disk of this host by another
    ///
    /// A disk that works serves its blocks until the new one has them. A failed disk needs --force,
    /// and the new one takes over its port.
    Replace {
        /// The data directory or the device of the old disk, or its ID or address
        #[arg(value_name = "OLD")]
        old: PathBuf,
        /// A blank device, or an empty directory on the new disk [default: the directory of the old one]
        #[arg(value_name = "DEVICE|DIR")]
        dir: Option<PathBuf>,
        #[command(flatten)]
        new: NewDisk,
        #[command(flatten)]
        loss: Loss,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove a disk of this host for good
    ///
    /// Moves its blocks to other disks, removes it from the cluster, and stops its service.
    /// Deletes nothing on the disk. Can be interrupted and repeated.
    #[command(alias = "rm")]
    Remove {
        /// The data directory or the device of the disk, or its ID or address
        #[arg(value_name = "DISK")]
        disk: PathBuf,
        #[command(flatten)]
        loss: Loss,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NewDisk {
    /// Space for blocks: a size, or a share of the file system [default: 80%]
    #[arg(long, value_name = "SIZE")]
    pub(crate) size: Option<StoreSize>,
    /// The class of the disk, which volumes can choose [default: ssd or hdd, as the kernel says]
    #[arg(long, value_name = "CLASS")]
    pub(crate) class: Option<DiskClass>,
    /// Accept a file system that the operating system or another disk of the cluster uses too
    #[arg(long, requires = "size")]
    pub(crate) shared: bool,
    /// Erase a device that has partitions or a file system, after asking
    #[arg(long)]
    pub(crate) wipe: bool,
    /// Do not ask
    #[arg(long, requires = "wipe")]
    pub(crate) yes: bool,
    /// File with a token of 'torusctl token create', if no working disk of this host is in the cluster
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

/// What may be given up with a disk.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Loss {
    /// The disk has failed: copy its blocks from the other copies
    #[arg(long)]
    pub(crate) force: bool,
    /// Proceed even if this disk held the only copy of some data; that data is lost
    #[arg(long, requires = "force")]
    pub(crate) lose_data: bool,
}
