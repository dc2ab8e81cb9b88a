//! `torusctl audit`: who has changed the cluster.

use torus_client::advice::failed;
use torus_client::clock::utc;
use torus_client::cluster::Cluster;
use torus_client::records::to_json;
use torus_client::records::users::{ChangeRecord, UserResult, change};
use torus_client::{Code, Failure};
use torus_host::output;
use torus_metadata::{AuditEntry, Error, Queries};

use crate::ctl::arguments::AuditArguments;
use crate::ctl::polling;
use crate::report::{Report, table};

/// Reads the trail page by page.
struct Reader {
    /// The last number that was read. `None`: start with the last page.
    after: Option<u64>,
    since_ms: u64,
}

impl Reader {
    async fn new(cluster: &Cluster, options: &AuditArguments) -> Result<Self, Failure> {
        cluster.reach().await?;
        let after = options.after.or(options.since.map(|_| 0));
        // Before that level, entries do not keep their numbers.
        if (after.is_some() || options.follow) && cluster.query(Queries::level).await?.0 < 5 {
            return Err(Failure::new(
                Code::UpgradeNeeded,
                "the options of 'audit' need a newer torusd: upgrade all hosts",
            ));
        }
        Ok(Self { after, since_ms: options.since.unwrap_or(0) })
    }

    /// `None` at the present end of the trail.
    async fn next(&mut self, cluster: &Cluster) -> Result<Option<Vec<ChangeRecord>>, Error> {
        let (before, entries) = cluster.meta().audit(self.after).await?;
        let first =
            AuditEntry::numbered(before, &entries).next().map_or(before, |(first, _)| first - 1);
        if let Some(wanted) = self.after.filter(|wanted| (1..first).contains(wanted)) {
            output::print_error(&format!("changes {} to {first} are no longer kept\n", wanted + 1));
        }
        self.after = Some(before + entries.len() as u64);
        let is_recent = |entry: &ChangeRecord| entry.at_ms >= self.since_ms;
        Ok((!entries.is_empty()).then(|| {
            AuditEntry::numbered(before, &entries)
                .map(|(number, entry)| change(number, entry))
                .filter(is_recent)
                .collect()
        }))
    }
}

pub(super) async fn list(cluster: &Cluster, options: &AuditArguments) -> Result<Report, Failure> {
    let (mut reader, mut entries) = (Reader::new(cluster, options).await?, Vec::new());
    let is_one_page = reader.after.is_none();
    while let Some(page) = reader.next(cluster).await.map_err(|error| failed(&error))? {
        entries.extend(page);
        if is_one_page {
            break;
        }
    }
    let text = table(&["TIME", "USER", "?HOST", "CHANGE"], entries.iter().map(cells));
    Ok(Report::new(text, UserResult::Changes { changes: entries }))
}

pub(super) async fn follow(
    cluster: &Cluster,
    options: &AuditArguments,
    json: bool,
) -> Result<(), Failure> {
    let mut reader = Reader::new(cluster, options).await?;
    let line = |it: &ChangeRecord| {
        if json { format!("{}\n", to_json(it)) } else { cells(it).join("  ") + "\n" }
    };
    polling::print(async || {
        Ok(reader.next(cluster).await?.map(|page| page.iter().map(line).collect()))
    })
    .await
}

fn cells(entry: &ChangeRecord) -> Vec<String> {
    vec![utc(entry.at_ms), entry.user.clone(), entry.host.clone(), entry.change.clone()]
}
