//! `torusctl authority`.

use torus_client::cluster::Cluster;
use torus_client::credentials::SecurityArguments;
use torus_client::records::users::UserResult;
use torus_client::{Failure, authority};

use crate::ctl::arguments::AuthorityCommand;
use crate::ctl::progress::Progress;
use crate::report::Report;

const REPLACED_NOW: &str = "\
All hosts have a new key, and your credentials are renewed. All other credentials are now invalid.
To do: restart the daemons one after another, which ends open connections, and create new credentials with
'torusctl credentials create'.
";

const REPLACED: &str = "\
All hosts have a new key, and your credentials are renewed. Running programs renew theirs within a minute.
To do: 'torusctl authority finish' refuses everything that the old key has signed.
";

const FINISHED: &str = "\
The old key is not accepted any more. Connections that are open stay until the daemons are restarted.
";

pub(super) async fn run(
    cluster: &Cluster,
    command: &AuthorityCommand,
    security: &SecurityArguments,
) -> Result<Report, Failure> {
    let (peers, text) = match *command {
        AuthorityCommand::Replace { now: true } => {
            (authority::replace_now(cluster, security).await?, REPLACED_NOW)
        }
        AuthorityCommand::Replace { now: false } => {
            (authority::replace(cluster, security).await?, REPLACED)
        }
        AuthorityCommand::Finish { force, timeout } => (
            authority::finish(cluster, security, force, timeout, &Progress::idle()).await?,
            FINISHED,
        ),
    };
    Ok(Report::new(text, UserResult::AuthorityChanged { peers }))
}
