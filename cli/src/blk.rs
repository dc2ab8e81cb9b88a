//! `torusblk`: serves volumes to clients.

mod format;
mod mount;
mod service;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::credentials::SecurityArguments;
use torus_client::name::Source;
use torus_client::size::Bytes;
use torus_client::volume_key::KeyArguments;
use torus_client::{Code, Failure};
use torus_frontend::attach::background::{self, Process};
use torus_frontend::memory::Memory;
use torus_frontend::parking::attendant;
use torus_frontend::serve::{Guests, Sockets};
use torus_frontend::{attach, serve};
use torus_host::threads;
use torus_host::{hangup, heap, helpers, logging, open_files, output};

use crate::report::{Report, cell, table};

const EXAMPLES: &str = "\
Examples:
  sudo torusblk mount data /srv/data  mount volume data, now and at every boot
  sudo torusblk attach disk           make volume disk a disk of this host, /dev/nbdN
  torusblk nbdserve disk              serve it to NBD clients at nbd://127.0.0.1:10809/disk

'torusctl volume create NAME SIZE' creates a volume.";

const SERVE_EXAMPLES: &str = "\
Examples:
  torusblk nbdserve disk
  torusblk nbdserve disk@monday --listen 0.0.0.0:10809 --nbd-tls /etc/torus/nbd
  nbdinfo [ torusblk nbdserve disk ]
  nbdinfo nbd://127.0.0.1:10809/disk
  qemu-system-x86_64 -drive file=nbd://127.0.0.1:10809/disk,format=raw";

const ATTACH_EXAMPLES: &str = "\
Examples:
  sudo torusblk attach disk
  sudo mkfs.ext4 /dev/nbd0 && sudo mount -o discard /dev/nbd0 /mnt
  sudo umount /mnt && sudo torusblk detach disk

If the background process is killed, I/O waits. Run the same command again to continue.
To attach a volume at boot: sudo systemctl enable --now torusblk@disk";

const MOUNT_EXAMPLES: &str = "\
Examples:
  sudo torusblk mount data /srv/data
  sudo torusblk mount data@before-upgrade /mnt/old
  sudo torusblk mount 'data@yesterday 23:50' /mnt/old
  sudo torusblk unmount /srv/data

It finds the cluster, the credentials and keys as the services do, in /etc/default/torus.";

const NBD_EXAMPLES: &str = "\
Ctrl-C and SIGTERM detach the device if it is not mounted. Otherwise, I/O waits until
the volume is attached again.";

/// Serve Torus volumes as block devices.
#[derive(Debug, Parser)]
#[command(name = "torusblk", version = crate::VERSION, disable_help_subcommand = true, after_help = EXAMPLES)]
pub struct Arguments {
    /// Addresses of one or more torusd daemons; one that answers is enough.
    #[arg(
        short = 'C',
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "TORUS_CLUSTER",
        default_values_t = torus_client::local_daemons::local_addresses(),
        global = true
    )]
    cluster: Vec<Address>,
    #[command(flatten)]
    security: SecurityArguments,
    #[command(flatten)]
    key: KeyArguments,
    /// What to log: a level, or a list like info,torus_volume=debug [default:
    /// info,torus_distributor::peers=warn; attach: warn]
    #[arg(long, value_name = "FILTER", env = "TORUS_LOG", global = true)]
    log: Option<String>,
    /// The format of log lines.
    #[arg(
        long,
        value_name = "FORMAT",
        env = "TORUS_LOG_FORMAT",
        default_value = "text",
        global = true
    )]
    log_format: logging::LogFormat,
    /// Number of threads. One serves about 50,000 small requests a second; more help only with several
    /// busy volumes.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=256),
        global = true
    )]
    threads: u16,
    /// Additional threads, for busy clients and for transfers to the cluster [default: the number of processors minus
    /// two, at most 12]
    #[arg(long, value_name = "COUNT", env = "TORUS_HELPERS", global = true)]
    helpers: Option<u8>,
    #[command(flatten)]
    memory: Memory,
    /// Only for an error message: CoreOS Torus needed etcd.
    #[arg(long, hide = true, value_name = "URL", global = true)]
    etcd: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Mount a volume, now and at every boot; a new one is formatted first. Needs root.
    #[command(after_help = MOUNT_EXAMPLES)]
    Mount {
        /// Snapshots and times like db@14:03:07 are mounted read-only, and only until the next boot.
        #[arg(value_name = "VOLUME[@SNAPSHOT]")]
        volume: Source,
        /// An empty or a new folder.
        folder: PathBuf,
    },
    /// Unmount a volume, and no longer mount it at boot. It keeps its data.
    #[command(alias = "umount")]
    Unmount {
        #[arg(value_name = "VOLUME|FOLDER")]
        target: String,
    },
    /// Serve volumes and snapshots to NBD clients such as QEMU, nbdcopy and fio.
    #[command(after_help = SERVE_EXAMPLES)]
    Nbdserve {
        /// What to serve; snapshots and times like db@14:03:07 are read-only [default: everything, opened when a client connects]
        #[arg(value_name = "VOLUME[@SNAPSHOT]")]
        volumes: Vec<Source>,
        #[command(flatten)]
        sockets: Sockets,
        /// The most connections from one address; the total limit is eight times as high.
        #[arg(
            long,
            value_name = "COUNT",
            default_value_t = 100,
            value_parser = clap::value_parser!(u16).range(1..)
        )]
        max_connections: u16,
        #[command(flatten)]
        guests: Guests,
    },
    /// Make a volume or a snapshot a disk of this host, /dev/nbdN. Needs root.
    #[command(after_help = ATTACH_EXAMPLES)]
    Attach(attach::Options),
    /// Detach a disk, unless it is mounted.
    Detach {
        /// Its volume, or its device like /dev/nbd0
        #[arg(value_name = "VOLUME|DEVICE")]
        disk: String,
        /// Detach it even if it is mounted. Its users get I/O errors, and lose what they have not synced.
        #[arg(short, long)]
        force: bool,
    },
    /// List the volumes that are disks of this host.
    List {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Like attach, but serve the disk in this process.
    #[command(after_help = NBD_EXAMPLES)]
    Nbd(attach::Options),
    /// For nbdserve --keep-connections, which passes its connections on standard input.
    #[command(hide = true)]
    Parked {
        #[arg(value_parser = torus_client::clock::duration)]
        patience: Duration,
    },
}

/// Runs a command until it is done or the process is stopped.
pub fn run(arguments: Arguments) -> Result<ExitCode, Failure> {
    let arguments = check(arguments)?;
    // The background process logs to the kernel's log, which is small.
    let level = match arguments.command {
        Command::Attach(_) | Command::Mount { .. } | Command::Unmount { .. } => "warn",
        _ => "info,torus_distributor::peers=warn",
    };
    crate::logging::start(arguments.log.as_deref().unwrap_or(level), arguments.log_format)?;
    open_files::raise_limit();
    arguments.key.apply();
    // Both must be done before the runtime starts threads.
    let background = match arguments.command {
        Command::Attach(_) => match background::start()? {
            Process::Command(code) => return Ok(code),
            Process::Background(ready) => Some(ready),
        },
        _ => None,
    };
    let is_disk = matches!(arguments.command, Command::Attach(_) | Command::Nbd(_));
    if is_disk {
        attach::protect::protect();
    } else {
        heap::keep_buffers();
    }
    logging::detach()?;
    match is_disk {
        true => arguments.security.apply_for_disk(),
        false => arguments.security.apply(),
    }
    let cluster: Vec<String> = arguments.cluster.iter().map(Address::to_string).collect();
    let runtime = threads::runtime("torusblk", arguments.threads.into())?;
    let is_server = is_disk || matches!(arguments.command, Command::Nbdserve { .. });
    if is_server {
        helpers::start(arguments.helpers)?;
        // Not for the short commands: aws-lc aborts a process that exits during a handshake of another thread.
        arguments.security.clone().keep_renewing(arguments.cluster.clone())?;
    }
    let memory = arguments.memory;

    let result = runtime.block_on(async {
        logging::follow_signals()?;
        if is_server || matches!(arguments.command, Command::Parked { .. }) {
            hangup::survive()?;
        }
        match arguments.command {
            Command::Nbdserve { volumes, sockets, max_connections, guests } => {
                let names = volumes.iter().map(Source::to_string).collect();
                serve::run(cluster, names, sockets, memory, max_connections.into(), guests).await
            }
            Command::Attach(options) | Command::Nbd(options) => {
                attach::run(cluster, options, memory, background).await
            }
            Command::Detach { disk, force } => attach::detach(&disk, force).await,
            Command::Mount { volume, folder } => {
                let done =
                    mount::mount(&Cluster::new(&arguments.cluster), &volume, &folder).await?;
                Ok(output::print(&done).map(drop)?)
            }
            Command::Unmount { target } => {
                Ok(output::print(&mount::unmount(&target).await?).map(drop)?)
            }
            Command::List { json } => list(json),
            Command::Parked { patience } => attendant::run(patience).await,
        }
    });
    runtime.shutdown_background();
    logging::finish();
    result.map(|()| ExitCode::SUCCESS)
}

/// Refuses what cannot work. Returns the arguments to go on with.
fn check(arguments: Arguments) -> Result<Arguments, Failure> {
    if arguments.etcd.is_some() {
        return Err(Failure::usage(
            "no etcd is needed: name a daemon of the cluster with -C HOST:PORT",
        ));
    }
    match arguments.command {
        Command::Nbdserve { .. } | Command::List { .. } | Command::Parked { .. } => Ok(arguments),
        Command::Mount { .. } => check_root().and_then(|()| as_for_service(&arguments)),
        _ => check_root().map(|()| arguments),
    }
}

/// The kernel's NBD driver needs `CAP_SYS_ADMIN`, which is bit 21 (linux/capability.h). If that is unknown, it decides.
fn check_root() -> Result<(), Failure> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    match effective.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok()) {
        Some(bits) if bits & (1 << 21) == 0 => {
            Err(Failure::new(Code::Forbidden, "this needs root").with_hint("use sudo"))
        }
        _ => Ok(()),
    }
}

/// The arguments in the environment of the services. Fails if the command line would connect in another way.
fn as_for_service(before: &Arguments) -> Result<Arguments, Failure> {
    let exported = std::env::var_os("TORUS_CLUSTER").map(|_| &before.cluster);
    service::adopt_environment()?;
    let usage = |error| {
        Failure::usage(format!("{}: {}", service::ENVIRONMENT, crate::failure::usage_line(&error)))
    };
    let plain = Arguments::try_parse_from(["torusblk", "list"]).map_err(usage)?;
    let given = Arguments::try_parse().map_err(usage)?;
    if (exported.unwrap_or(&given.cluster), &given.security, &given.key)
        != (&plain.cluster, &plain.security, &plain.key)
    {
        return Err(Failure::usage(
            "a mount has to work at boot, where these options and variables are missing",
        )
        .with_hint(format!(
            "set the variables in {}; 'torusblk --help' names them",
            service::ENVIRONMENT
        )));
    }
    Ok(given)
}

/// Prints the disks of this host.
fn list(json: bool) -> Result<(), Failure> {
    let rows = attach::list::attached()?;
    let cells = rows.iter().map(|row| {
        vec![
            row.volume.clone(),
            row.device.clone(),
            Bytes(row.size).to_string(),
            cell(row.process, "none: I/O waits"),
            row.mounts.join(" "),
        ]
    });
    let text = match rows.is_empty() {
        true => "No volume is attached to this host.\n".to_owned(),
        false => table(&["VOLUME", "DEVICE", ">SIZE", "PROCESS", "MOUNTED ON"], cells),
    };
    Report::new(text, serde_json::to_value(&rows)?).print(json).map(drop)
}
