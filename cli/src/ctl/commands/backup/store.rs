//! `torusctl backup store`.

use torus_backup::StoreSettings;
use torus_client::Failure;
use torus_client::backups::stores::{self, NewStore};
use torus_client::clock::span;
use torus_client::cluster::Cluster;
use torus_client::records::backups::{BackupResult, StoreRecord, store};
use torus_client::size::Bytes;

use crate::ctl::arguments::StoreCommand;
use crate::report::{Report, cell, lines, table};

pub(super) async fn run(cluster: &Cluster, command: &StoreCommand) -> Result<Report, Failure> {
    match command {
        StoreCommand::Add(new) => add(cluster, new).await,
        StoreCommand::List => list(cluster).await,
        StoreCommand::Set { name, address, access } => {
            let (name, warnings) = &stores::change(cluster, name, address, access).await?;
            Ok(Report::new(
                format!("Changed store {name}.\n{}", lines(warnings)),
                BackupResult::Changed { name },
            ))
        }
        StoreCommand::Remove { name } => {
            let name = &stores::remove(cluster, name).await?;
            let text = format!("Removed store {name}. Its backups are still in it.\n");
            Ok(Report::new(text, BackupResult::Changed { name }))
        }
    }
}

async fn add(cluster: &Cluster, new: &NewStore) -> Result<Report, Failure> {
    let (name, is_new) = stores::add(cluster, new).await?;
    let secrets = if new.passphrase_file.is_some() {
        "address, keys and passphrase"
    } else {
        "address and keys"
    };
    let (text, next_step) = match is_new {
        true => (
            format!("Created the new, empty store {name}. Keep its {secrets} off site.\n"),
            "'torusctl volume set VOLUME --backups \"daily:7 weekly:4\"' backs a volume up from now on.",
        ),
        false => (
            format!("Added the existing store {name}.\n"),
            "'torusctl backup list' shows its backups.",
        ),
    };
    let failures = stores::failures(cluster, &name).await?;
    let text = failures.iter().fold(text, |text, it| format!("{text}It cannot be opened {it}.\n"));
    Ok(Report::new(text, BackupResult::StoreAdded { name: &name, created: is_new })
        .with_next_step(next_step))
}

async fn list(cluster: &Cluster) -> Result<Report, Failure> {
    let stores: Vec<_> =
        cluster.tables().await?.all::<StoreSettings>().await?.iter().map(store).collect();
    let row = |it: &StoreRecord| {
        let [encrypted, read_only] =
            [it.encrypted, it.read_only].map(|it| if it { "yes" } else { "no" }.to_owned());
        let url =
            it.endpoint.iter().fold(it.url.clone(), |url, endpoint| format!("{url} at {endpoint}"));
        let rate = cell(it.bytes_per_second.map(|it| format!("{}/s", Bytes(it))), "-");
        vec![
            it.name.clone(),
            encrypted,
            read_only,
            rate,
            cell(it.verify_every_ms.map(span), "-"),
            url,
        ]
    };
    let text = match stores.is_empty() {
        true => "There are no stores; 'torusctl backup store add URL' adds one.\n".to_owned(),
        false => table(
            &["NAME", "ENCRYPTED", "READ-ONLY", ">RATE", "VERIFY EVERY", "URL"],
            stores.iter().map(row),
        ),
    };
    Ok(Report::new(text, BackupResult::Stores { stores }))
}
