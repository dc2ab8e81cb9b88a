//! Runs the commands.

mod audit;
mod authority;
mod backup;
mod cluster;
mod disk;
mod events;
mod init;
mod iostat;
mod member;
mod metadata;
mod mirror;
mod network;
mod notify;
mod peer;
mod recover;
mod ring;
mod scrub;
mod snapshot;
mod space;
mod status;
mod token;
mod top;
mod users;
mod volume;
mod wait;
mod watch;

use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;
use serde::Serialize;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::credentials::RENEWAL;
use torus_host::output;

use super::arguments::{Arguments, BackupCommand, Command, KubernetesCommand, StatusArguments};
use super::first_admin;
use crate::report::{COLUMNS, Report, Tone};

/// Runs one command and prints its result.
pub fn run(arguments: Arguments) -> Result<ExitCode, Failure> {
    if let Some(never) = arguments.etcd {
        match never {}
    }
    if let Some((width, _)) = terminal_size::terminal_size_of(std::io::stdout()) {
        COLUMNS.get_or_init(|| width.0);
    }
    Tone::detect();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().thread_name("torusctl").enable_all().build()?;
    let report = runtime.block_on(execute(&arguments));
    // Do not wait for blocking calls that hang, such as a DNS lookup or a read from a pipe.
    runtime.shutdown_background();
    match report? {
        Some(report) => report.print(arguments.json),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Returns `None` if the command has already printed its output.
async fn execute(arguments: &Arguments) -> Result<Option<Report>, Failure> {
    if arguments.stale && !arguments.command.only_reads() {
        return Err(Failure::usage("--stale works only with commands that read, except 'watch'"));
    }
    arguments.key.apply();
    if let Command::Backup(BackupCommand::Offline(command)) = &arguments.command {
        return backup::offline::run(command).await;
    }
    if matches!(&arguments.command, Command::Init(init) if init.unattended) {
        init::wait_for_daemon(&arguments.cluster).await?;
    }
    let credentials = match first_admin::is_needed_for(&arguments.command) {
        true if !arguments.security.insecure => {
            first_admin::get_credentials(&arguments.command, &arguments.cluster).await?
        }
        _ => None,
    };
    match &credentials {
        Some(folder) => arguments.security.with_saved(folder).apply(),
        None => arguments.security.apply(),
    }
    let cluster = Cluster::new(&arguments.cluster);
    let cluster = if arguments.stale { cluster.stale() } else { cluster };
    let result = dispatch(&cluster, arguments).await;
    if let Some(warning) = cluster.warning() {
        output::print_error(&format!("warning: {warning}\n"));
    }
    let Some(mut report) = result? else { return Ok(None) };
    arguments.security.renew(&arguments.cluster, RENEWAL).await;
    if let Some(folder) = credentials {
        first_admin::file_credentials(&cluster, &folder, &mut report).await?;
    }
    if arguments.security.insecure && matches!(arguments.command, Command::Status(_)) {
        report.text.push_str(
            "\nWARNING: this cluster is insecure: anyone who can connect to its daemons can read \
             and delete all data.\n",
        );
        report.json["insecure"] = true.into();
    }
    Ok(Some(report))
}

async fn dispatch(cluster: &Cluster, arguments: &Arguments) -> Result<Option<Report>, Failure> {
    let report = match &arguments.command {
        Command::Watch(options) => {
            watch::run(cluster, options, arguments.json).await?;
            return Ok(None);
        }
        Command::Init(options) => init::run(cluster, options).await,
        Command::Member(command) => member::run(cluster, command).await,
        Command::Peer(command) => peer::run(cluster, command).await,
        Command::Host(command) => disk::hosts::run(cluster, command).await,
        Command::Disk(command) => disk::run(cluster, command).await,
        Command::Ring(command) => ring::run(cluster, command).await,
        Command::Cluster(command) => cluster::run(cluster, command).await,
        Command::Volume(command) => volume::run(cluster, command).await,
        Command::Snapshot(command) => snapshot::run(cluster, command).await,
        Command::Backup(command) => backup::run(cluster, command).await,
        Command::Mirror(command) => mirror::run(cluster, command).await,
        Command::Kubernetes(KubernetesCommand::Claims(adoption)) => {
            adoption.run(cluster).await.map(|list| Report::new(format!("{list:#}\n"), list))
        }
        Command::Metadata(command) => metadata::run(cluster, command).await,
        Command::Token(command) => token::run(cluster, command).await,
        Command::Client(command) | Command::Credentials(command) => {
            users::manage(cluster, command).await
        }
        Command::Authority(command) => authority::run(cluster, command, &arguments.security).await,
        Command::Audit(options) if options.follow => {
            return audit::follow(cluster, options, arguments.json).await.map(|()| None);
        }
        Command::Audit(options) => audit::list(cluster, options).await,
        Command::Recover(arguments) => recover::run(arguments).await,
        Command::Health | Command::Status(StatusArguments { check: true }) => {
            Ok(status::check(cluster).await)
        }
        Command::Status(_) => status::run(cluster).await,
        Command::Top(labels) => {
            return top::run(cluster, labels, arguments.json).await.map(|()| None);
        }
        Command::Space(options) => space::run(cluster, options).await,
        Command::Network => network::run(cluster).await,
        Command::Iostat(options) => {
            return iostat::run(cluster, options, arguments.json).await.map(|()| None);
        }
        Command::Events(options) => return events::run(cluster, options, arguments.json).await,
        Command::Notify(command) => notify::run(cluster, command).await,
        Command::Console => users::console(cluster).await,
        Command::Login { ttl } => users::login(cluster, *ttl).await,
        Command::Scrub { status: true, .. } => scrub::status(cluster).await,
        Command::Scrub { peers, volume, .. } => scrub::run(cluster, peers, volume.as_deref()).await,
        Command::Wait(options) => wait::run(cluster, options).await,
        Command::Version => Ok(version()),
        Command::Completion { shell } => Ok(completion(*shell)),
    };
    report.map(Some)
}

/// What `torusctl` says about itself.
#[derive(Serialize)]
#[serde(untagged)]
enum ProgramResult<'a> {
    Version { version: &'a str },
    Completion { shell: String, script: &'a str },
}

fn version() -> Report {
    let version = env!("CARGO_PKG_VERSION");
    Report::new(format!("torusctl {version}\n"), ProgramResult::Version { version })
}

fn completion(shell: Shell) -> Report {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "torusctl", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    let json = ProgramResult::Completion { shell: shell.to_string(), script: &script };
    Report::new(&script, json)
}
