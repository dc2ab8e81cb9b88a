//! `torusctl client`, `credentials` and `login`.

mod recover;

use torus_client::clock::utc;
use torus_client::cluster::Cluster;
use torus_client::records::users::{UserResult, credentials};
use torus_client::{Failure, users};

use crate::ctl::arguments::CredentialsCommand;
use crate::report::{Report, table};

pub(super) async fn login(cluster: &Cluster) -> Result<Report, Failure> {
    let password = users::login(cluster).await?;
    Ok(Report::new(format!("{password}\n"), UserResult::LoggedIn { password })
        .with_next_step("paste it into the page of any daemon. It is valid for 12 hours."))
}

pub(super) async fn manage(
    cluster: &Cluster,
    command: &CredentialsCommand,
) -> Result<Report, Failure> {
    match command {
        CredentialsCommand::Create(new) => {
            let issued = users::create(cluster, new).await?;
            let (user, file) = (&issued.user, &issued.file);
            Ok(Report::new(format!("The credentials of {user} are in {file}.\n"), &issued)
                .with_next_step(format!(
                    "copy the file to its host, and use it with --credentials {file}."
                )))
        }
        CredentialsCommand::List { name } => list(cluster, name.as_deref()).await,
        CredentialsCommand::Recover { data_dir } => recover::run(cluster, data_dir).await,
        CredentialsCommand::Revoke { name } => {
            let (id, user) = users::revoke(cluster, name).await?;
            let owner = user.map_or_else(|| id.to_string(), |user| user.to_string());
            let text = format!("The credentials of {owner} are no longer valid.\n");
            Ok(Report::new(text, UserResult::Revoked { id }))
        }
    }
}

async fn list(cluster: &Cluster, name: Option<&str>) -> Result<Report, Failure> {
    let (found, volumes) = (users::list(cluster, name).await?, cluster.volumes().await?);
    let credentials: Vec<_> = found.iter().map(|it| credentials(it, &volumes)).collect();
    let rows = credentials.iter().map(|it| {
        vec![
            it.id.to_string(),
            it.user.clone(),
            it.volumes.clone(),
            utc(it.created_ms),
            utc(it.expires_ms),
        ]
    });
    let text = table(&["ID", "USER", "VOLUMES", "CREATED", "EXPIRES"], rows);
    Ok(Report::new(text, UserResult::Credentials { credentials }))
}
