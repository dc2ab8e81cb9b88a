//! The line with which further hosts join.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use torus_client::Failure;
use torus_client::address::Address;
use torus_client::clock::span;
use torus_client::cluster::Cluster;
use torus_client::credentials::token::HostTicket;
use torus_client::status::overview::Overview;
use torus_client::users::tokens;

use crate::report::Report;

pub(super) const VALID: Duration = Duration::from_secs(3600);
/// One ticket is for all new hosts, and each attempt uses it once.
const USES: u32 = 100;
/// One host that answers is enough.
const ADDRESSES_MAX: usize = 3;

#[derive(Serialize)]
struct Created {
    ticket: String,
}

pub(super) async fn run(cluster: &Cluster, valid: Duration) -> Result<Report, Failure> {
    let ticket = create(cluster, valid).await?;
    let text = invitation(&ticket, Path::new("/dev/sdb"), valid);
    Ok(Report::new(text, Created { ticket: ticket.to_string() }))
}

pub(super) async fn create(cluster: &Cluster, valid: Duration) -> Result<HostTicket, Failure> {
    let (token, _) = tokens::create(cluster, milliseconds(valid), USES).await?;
    let overview = Overview::read(cluster).await?;
    let mut hosts = overview.known()?.peers.by_host();
    hosts.iter_mut().for_each(|disks| disks.sort_by_key(|disk| !disk.is_up()));
    hosts.sort_by_key(|disks| !disks[0].is_up());
    let addresses = hosts.iter().filter_map(|disks| disks[0].daemon.address.as_deref());
    let addresses = addresses.take(ADDRESSES_MAX).map(str::parse::<Address>);
    Ok(HostTicket { token, addresses: addresses.collect::<Result<_, _>>()? })
}

pub(super) fn invitation(ticket: &HostTicket, disk: &Path, valid: Duration) -> String {
    let [ticket, disk] = [ticket.to_string(), disk.display().to_string()].map(quoted);
    format!(
        "Run this on each further host within {}, with its blank disk or folder:\n\n  \
         sudo torusctl host join {ticket} {disk}\n",
        span(milliseconds(valid))
    )
}

/// As one word of a shell.
fn quoted(word: String) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "@:,./-_".contains(it);
    if word.chars().all(is_plain) { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_shell_would_change_is_quoted() {
        let words = ["t-1@10.0.0.1:40000,b:1", "t@[fd00::1]:40000", "/srv/ann's disk"];
        let expected = ["t-1@10.0.0.1:40000,b:1", "'t@[fd00::1]:40000'", r"'/srv/ann'\''s disk'"];
        assert_eq!(words.map(|word| quoted(word.to_owned())), expected);
    }
}
