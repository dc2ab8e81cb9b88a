//! `torusctl backup store`.

use torus_backup::{Answer, StoreSettings};
use torus_client::Failure;
use torus_client::backups::stores::{self, NewStore};
use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::records::backups::{BackupResult, StoreRecord, store};
use torus_client::size::Bytes;

use crate::ctl::arguments::StoreCommand;
use crate::report::{Report, cell, lines, table};

pub(super) async fn run(cluster: &Cluster, command: &StoreCommand) -> Result<Report, Failure> {
    match command {
        StoreCommand::Add { new, existing } => existing.accept(add(cluster, new).await),
        StoreCommand::List => list(cluster).await,
        StoreCommand::Set { name, change } => {
            let (name, warnings) = &stores::change(cluster, name, change).await?;
            let advice = if change.new_passphrase_file.is_some() {
                " Keep its new passphrase off site."
            } else {
                ""
            };
            Ok(Report::new(
                format!("Changed store {name}.{advice}\n{}", lines(warnings)),
                BackupResult::Changed { name },
            ))
        }
        StoreCommand::Remove { name, missing } => {
            missing.accept(stores::remove(cluster, name).await.map(|name| {
                let text = format!("Removed store {name}. Its backups are still in it.\n");
                Report::new(text, BackupResult::Changed { name: &name })
            }))
        }
    }
}

async fn add(cluster: &Cluster, new: &NewStore) -> Result<Report, Failure> {
    let (name, Answer { is_new_store: is_new, warnings, .. }) = stores::add(cluster, new).await?;
    let secrets = if new.location.passphrase_file.is_some() {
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
            format!("Added the existing store {name}{}.\n", as_of(new.location.as_of)),
            "'torusctl backup list' shows its backups.",
        ),
    };
    let failures = stores::failures(cluster, &name).await?;
    let text = failures.iter().fold(text, |text, it| format!("{text}It cannot be opened {it}.\n"));
    Ok(Report::new(
        text + &lines(&warnings),
        BackupResult::StoreAdded { name: &name, created: is_new },
    )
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
        let locked = it.lock_for_ms.map(|ms| format!("locked for {}", span(ms)));
        let protection: Vec<_> =
            locked.into_iter().chain(it.append_only.then(|| "append-only".to_owned())).collect();
        let rate = cell(it.bytes_per_second.map(|it| format!("{}/s", Bytes(it))), "-");
        vec![
            it.name.clone(),
            encrypted,
            read_only,
            rate,
            cell(it.verify_every_ms.map(span), "-"),
            cell((!protection.is_empty()).then(|| protection.join(", ")), "-"),
            url + &as_of(it.as_of_ms),
        ]
    };
    let text = match stores.is_empty() {
        true => "There are no stores; 'torusctl backup store add URL' adds one.\n".to_owned(),
        false => table(
            &["NAME", "?ENCRYPTED", "?READ-ONLY", "?>RATE", "?VERIFY EVERY", "?PROTECTION", "URL"],
            stores.iter().map(row),
        ),
    };
    Ok(Report::new(text, BackupResult::Stores { stores }))
}

fn as_of(ms: Option<u64>) -> String {
    ms.map_or_else(String::new, |ms| format!(" as of {}", utc(ms)))
}
