//! `torusctl client`, `credentials`, `console` and `login`.

mod recover;

use std::time::Duration;

use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::records::users::{CredentialsRecord, UserResult};
use torus_client::text::count;
use torus_client::users::console::{self, Link};
use torus_client::users::{NewCredentials, ledger, password};
use torus_client::{Failure, users};
use torus_host::output;

use crate::ctl::arguments::CredentialsCommand;
use crate::ctl::repeat::unchanged;
use crate::report::{Report, cell, table};

pub(super) async fn console(cluster: &Cluster) -> Result<Report, Failure> {
    let Link { url, tunnel } = console::link(cluster).await?;
    let mut step = format!("open it within {}; it works once.", span(console::VALID_MS));
    if let Some(tunnel) = tunnel {
        let ssh = format!("'{}'", tunnel.command());
        match tunnel.is_local {
            true => step += &format!(" If your browser is on another host, run {ssh} there first."),
            false => output::print_error(&format!(
                "this console serves only its own host: run {ssh} before you open the link\n"
            )),
        }
    }
    Ok(Report::new(format!("{url}\n"), UserResult::Console { url }).with_next_step(step))
}

pub(super) async fn login(cluster: &Cluster, ttl: Option<Duration>) -> Result<Report, Failure> {
    let (password, next_step) = match ttl {
        None => (
            users::login(cluster).await?,
            "paste it into the console of any daemon. It is valid for 12 hours.",
        ),
        Some(ttl) => (
            users::api_token(cluster, ttl).await?,
            "send it to the API as 'Authorization: Bearer TOKEN'.",
        ),
    };
    Ok(Report::new(format!("{password}\n"), UserResult::LoggedIn { password })
        .with_next_step(next_step))
}

pub(super) async fn manage(
    cluster: &Cluster,
    command: &CredentialsCommand,
) -> Result<Report, Failure> {
    match command {
        CredentialsCommand::Create { new, existing } => {
            if existing.if_not_exists
                && let Some(known) = users::list(cluster, Some(&new.name)).await?.first()
            {
                return Ok(unchanged(&format!("There are credentials of {} already", known.user)));
            }
            // A file that is in the way stays an error.
            existing.accept(Ok(create(cluster, new).await?))
        }
        CredentialsCommand::List { name } => list(cluster, name.as_deref()).await,
        CredentialsCommand::Password { name, password_file, remove } => {
            let new = (!remove).then(|| password::read(password_file.as_deref())).transpose()?;
            let (id, user) = password::set(cluster, name, new.as_deref()).await?;
            let text = match remove {
                true => format!("{user} has no password now.\n"),
                false => {
                    format!("{user} can now log in to the console with the name {}.\n", user.name)
                }
            };
            Ok(Report::new(text, UserResult::PasswordSet { id }))
        }
        CredentialsCommand::Logins { name } => logins(cluster, name.as_deref()).await,
        CredentialsCommand::RevokeLogin { id } => {
            ledger::revoke_login(cluster, *id).await?;
            Ok(Report::new("The login is no longer valid.\n", UserResult::TokenRevoked { id: *id }))
        }
        CredentialsCommand::Review { confirm, revoke } => review(cluster, *confirm, *revoke).await,
        CredentialsCommand::Recover { data_dir } => recover::run(cluster, data_dir).await,
        CredentialsCommand::Revoke { name, dry_run, missing } => {
            missing.accept(revoke(cluster, name, *dry_run).await)
        }
    }
}

async fn create(cluster: &Cluster, new: &NewCredentials) -> Result<Report, Failure> {
    let issued = users::create(cluster, new).await?;
    let (user, file) = (&issued.user, &issued.file);
    Ok(Report::new(format!("The credentials of {user} are in {file}.\n"), &issued).with_next_step(
        format!("copy the file to its host, and use it with --credentials {file}."),
    ))
}

async fn revoke(cluster: &Cluster, name: &str, is_dry_run: bool) -> Result<Report, Failure> {
    let (id, open_volumes) = users::open_volumes(cluster, name).await?;
    let open = match &open_volumes[..] {
        [] => "no open volume".to_owned(),
        all => format!("{}: {}", count(all.len(), "open volume"), all.join(", ")),
    };
    let text = if is_dry_run {
        format!("Nothing was changed. Revoking these credentials would cut off {open}.\n")
    } else {
        let (_, user) = users::revoke(cluster, &id.to_string()).await?;
        let owner = user.map_or_else(|| id.to_string(), |user| user.to_string());
        let cut = (!open_volumes.is_empty()).then(|| format!(" That cuts off {open}."));
        format!("The credentials of {owner} are no longer valid.{}\n", cut.unwrap_or_default())
    };
    Ok(Report::new(text, UserResult::Revoked { id, open_volumes }))
}

async fn list(cluster: &Cluster, name: Option<&str>) -> Result<Report, Failure> {
    let credentials = ledger::list_credentials(cluster, name).await?;
    Ok(Report::new(table_of(&credentials), UserResult::Credentials { credentials }))
}

fn table_of(credentials: &[CredentialsRecord]) -> String {
    let rows = credentials.iter().map(|it| {
        let expiry = utc(it.expires_ms) + if it.fixed_end { " (fixed)" } else { "" };
        let used = cell(it.used_ms.map(utc), "-");
        vec![
            it.id.to_string(),
            it.user.clone(),
            it.volumes.clone(),
            utc(it.created_ms),
            expiry,
            used,
        ]
    });
    table(&["?ID", "USER", "VOLUMES", "?CREATED", "EXPIRES", "?LAST USED"], rows)
}

async fn logins(cluster: &Cluster, name: Option<&str>) -> Result<Report, Failure> {
    let logins = ledger::list_logins(cluster, name).await?;
    let rows = logins.iter().map(|it| {
        let used = cell(it.used_ms.map(utc), "-");
        vec![
            it.id.to_string(),
            it.kind.to_owned(),
            it.user.clone(),
            utc(it.created_ms),
            utc(it.expires_ms),
            used,
        ]
    });
    let text = table(&["ID", "KIND", "USER", "?CREATED", "?EXPIRES", "?LAST USED"], rows);
    Ok(Report::new(text, UserResult::Logins { logins }))
}

async fn review(cluster: &Cluster, confirm: bool, revoke: bool) -> Result<Report, Failure> {
    let mut credentials = ledger::list_credentials(cluster, None).await?;
    credentials.retain(|it| it.unconfirmed);
    let listed = match credentials.is_empty() {
        true => "No credentials are unconfirmed.\n".to_owned(),
        false => table_of(&credentials),
    };
    let outcome = match (confirm, revoke) {
        (false, false) if credentials.is_empty() => "",
        (false, false) => {
            "These may have been revoked since the backup. Revoke any of them with \
             'torusctl credentials revoke', and then add --confirm, which also keeps their logins. \
             --revoke ends them all, and cuts off their open volumes.\n"
        }
        _ if confirm || credentials.is_empty() => {
            "From now on, only the credentials in 'torusctl credentials list' are valid.\n"
        }
        _ => "Except for your own, the unconfirmed credentials were revoked, with their logins.\n",
    };
    if confirm || revoke {
        ledger::review(cluster, revoke).await?;
    }
    Ok(Report::new(listed + outcome, UserResult::Credentials { credentials }))
}
