//! The node: it attaches volumes as disks, and mounts them.
//!
//! Each call looks at what is there and does what is missing, so it can follow one that was interrupted anywhere.
//!
//! | file | knows |
//! |---|---|
//! | `notes` | what is staged, and for which pods |
//! | `rights` | the credentials for one volume |
//! | `disks`, `loops` | the device and the process that serves it |
//! | `file_systems`, `mounts` | the programs that format, mount and grow |
//! | `host`, `shutdown` | how disks outlive the driver, and end with their host |
//! | `labels` | what a node tells other nodes and the controller |
//! | `staging`, `readers`, `pods` | the calls |

mod disks;
mod file_systems;
mod host;
mod labels;
mod loops;
mod mounts;
mod notes;
mod pods;
mod readers;
mod rights;
mod shutdown;
mod staging;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use tonic::Status;
use torus_client::cluster::Cluster;
use torus_client::{Code, Failure};

use self::disks::Processes;
pub use self::disks::serve_disk;
use crate::keyed_lock::KeyedLock;
use crate::service::serve_calls;
use crate::wire::{self, node_server};
use crate::{FileSystem, features};

/// The settings of a node.
#[derive(Debug, Args)]
pub struct Options {
    /// The name of this node in Kubernetes.
    #[arg(long, value_name = "NAME", env = "TORUS_NODE")]
    name: String,
    /// How volumes become disks.
    #[arg(long, value_name = "WAY", env = "TORUS_ATTACH", default_value = "nbd")]
    attach: Attach,
    /// The file system of volumes whose storage class names none: ext4 or xfs.
    #[arg(long, value_name = "TYPE", default_value = "ext4")]
    file_system: FileSystem,
    /// A folder of the host for notes and credentials. It must be empty after a boot.
    #[arg(long, value_name = "DIRECTORY", default_value = "/run/torus-csi")]
    notes: PathBuf,
    /// Move the processes of disks out of this container, so that they outlive it. It must share the PIDs of its host.
    #[arg(long)]
    outlive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
enum Attach {
    /// By the kernel's NBD driver. Disks survive a restart of this program
    Nbd,
    /// By nbdfuse and a loop device, for tests where the kernel has no NBD driver. Disks end with their process
    Fuse,
}

pub(crate) struct Node {
    cluster: Cluster,
    options: Options,
    /// For the calls about a volume. They may wait for I/O of its disk.
    calls: KeyedLock,
    /// For starting and ending its disk. A call takes this lock second.
    disks: KeyedLock,
    processes: Processes,
}

serve_calls! {
    node_server::Node, Node, node_get_capabilities => features::of_node();
    node_get_info(wire::Nothing) -> wire::Id = info;
    node_stage_volume(wire::Staging) -> wire::Nothing = stage;
    node_unstage_volume(wire::Place) -> wire::Nothing = unstage;
    node_publish_volume(wire::Publication) -> wire::Nothing = publish;
    node_unpublish_volume(wire::Place) -> wire::Nothing = unpublish;
    node_get_volume_stats(wire::Place) -> wire::Statistics = statistics;
    node_expand_volume(wire::NodeExpansion) -> wire::Expanded = expand;
}

impl Node {
    pub(crate) fn new(cluster: Cluster, options: Options) -> Result<Self, Failure> {
        if !nix::unistd::geteuid().is_root() {
            return Err(Failure::new(Code::Forbidden, "a node mounts file systems")
                .with_hint("run it as root, in a privileged container"));
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&options.notes);
        created.map_err(|error| {
            Failure::failed(format!("cannot create {}: {error}", options.notes.display()))
        })?;
        if options.outlive {
            host::enable()?;
        }
        Ok(Self {
            cluster,
            options,
            calls: KeyedLock::default(),
            disks: KeyedLock::default(),
            processes: Processes::default(),
        })
    }

    async fn info(&self, _: wire::Nothing) -> Result<wire::Id, Status> {
        Ok(wire::Id { id: self.options.name.clone() })
    }
}
