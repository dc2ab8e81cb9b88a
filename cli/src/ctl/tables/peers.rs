//! The table of the peers, host by host.

use std::collections::BTreeSet;

use torus_client::metadata::Daemon;
use torus_client::size::Bytes;
use torus_client::status::classes::{Class, matter};
use torus_client::status::peers::{Peers, Row, share};

use crate::report::{Tone, cell, table};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Columns {
    /// A line for each peer, with its disk.
    WithDisks,
    /// Hosts with several peers get a line of their own. Blocks to move are shown only if there are some.
    Overview { has_votes: bool },
}

/// The table, without columns that are empty.
pub(crate) fn list(peers: &Peers, columns: Columns) -> String {
    let has_zones = peers.peers.iter().any(|row| !row.zone.is_empty());
    let known: BTreeSet<_> = peers.peers.iter().filter_map(|row| row.class.as_ref()).collect();
    let has_classes = matter(&peers.classes)
        || known.len() > 1
        || (columns == Columns::WithDisks && !known.is_empty());
    let has_disks = peers.peers.iter().any(|row| row.disk().is_some());
    let is_overview = columns != Columns::WithDisks;
    let headings = [
        (">ID", true),
        ("HOST", peers.peers.iter().any(|row| row.host_name.is_some())),
        ("ADDRESS", true),
        ("STATE", true),
        ("?VOTE", columns != Columns::Overview { has_votes: false }),
        ("?ZONE", has_zones),
        (">SIZE", true),
        (">USED", true),
        ("?>TO MOVE", !is_overview || peers.blocks_to_move > 0),
        ("?VERSION", true),
        ("?CLASS", has_classes),
        ("?DEVICE", has_disks),
    ];
    let hosts = peers.by_host();
    let has_sums = is_overview && (2..peers.peers.len()).contains(&hosts.len());
    let mut rows = Vec::new();
    for host in &hosts {
        rows.extend(has_sums.then(|| sums(host)));
        rows.extend(host.iter().map(|row| cells(row, if has_sums { "  " } else { "" })));
    }
    let shown = |cells: Vec<String>| {
        cells.into_iter().zip(headings).filter(|(_, it)| it.1).map(|(cell, _)| cell).collect()
    };
    let heading = Vec::from_iter(headings.iter().filter(|it| it.1).map(|it| it.0));
    table(&heading, rows.into_iter().map(shown))
}

/// The table of the classes and an empty line, if they matter.
pub(crate) fn classes(peers: &Peers) -> String {
    if !matter(&peers.classes) {
        return String::new();
    }
    let row = |class: &Class| {
        let [peers, hosts, volumes] =
            [class.peers, class.hosts, class.volumes].map(|it| it.to_string());
        let [size, usable, free] =
            [class.size, class.usable, class.free].map(|it| Bytes(it).to_string());
        vec![
            class.name.clone(),
            peers,
            hosts,
            size,
            share(class.used, class.size),
            usable,
            free,
            volumes,
        ]
    };
    let heading = ["CLASS", ">DISKS", ">HOSTS", ">SIZE", ">USED", ">USABLE", ">FREE", ">VOLUMES"];
    table(&heading, peers.classes.iter().map(row)) + "\n"
}

/// Those of all columns.
fn cells(row: &Row, indent: &str) -> Vec<String> {
    let Daemon { id, address, uuid } = &row.daemon;
    let mut cells = vec![
        cell(*id, "-"),
        cell(row.host_name.as_ref(), ""),
        format!("{indent}{}", address.clone().unwrap_or_else(|| cell(*uuid, ""))),
        Tone::from(&row.state).paint(row.state_text()),
        cell(row.vote, "-"),
        row.zone.clone(),
    ];
    if row.stores_blocks() {
        let used = row.used.zip(row.size).map(|(used, size)| share(used, size));
        cells.extend([cell(row.size.map(Bytes), "?"), cell(used, "?")]);
        cells.push(cell(row.blocks_to_move(), "?"));
    } else {
        cells.extend(["-"; 3].map(str::to_owned));
    }
    cells.push(cell(row.version.as_ref(), "?"));
    cells.extend([cell(row.class.as_ref(), "-"), cell(row.disk(), "?")]);
    cells
}

/// The line of a host.
fn sums(host: &[&Row]) -> Vec<String> {
    let up = host.iter().filter(|row| row.is_up()).count();
    let (name, address) = (cell(host[0].host_name.as_ref(), ""), cell(host[0].host.as_ref(), "?"));
    let mut cells = vec![String::new(), name, address, format!("{up}/{} up", host.len())];
    cells.resize(6, String::new());
    let storing = || host.iter().filter(|row| row.member);
    let size: u64 = storing().filter_map(|row| row.size).sum();
    let used: Option<u64> = storing().map(|row| row.used).sum();
    if size > 0 {
        cells.extend([Bytes(size).to_string(), cell(used.map(|used| share(used, size)), "?")]);
    }
    cells
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::{group, metadata, peer, up};

    use super::*;

    #[test]
    fn peers_are_listed_with_their_state() {
        let mut statuses = up(&[1, 3]);
        let moving = statuses.get_mut(&peer(3).id).unwrap().as_mut().unwrap();
        (moving.blocks_to_move, moving.bytes_per_second) = (12, 3 << 20);
        let mut metadata = metadata(&[1, 2, 9]);
        metadata.peers[0].zone = "west".to_owned();
        let peers = Peers::new(&metadata, &group(&[true, false, true]), &statuses);
        expect![[r#"
            ID  ADDRESS                               STATE     VOTE     ZONE      SIZE           USED  TO MOVE  VERSION
             1  127.0.0.1:40001                       up        leader   west  20.0 GiB  5.0 GiB (25%)        0  0.1.0
             2  127.0.0.1:40002                       down      voter          20.0 GiB              ?        ?  ?
             3  127.0.0.1:40003                       draining  learner        20.0 GiB  5.0 GiB (25%)       12  0.1.0
             -  00000000-0000-0000-0000-000000000009  missing   -                     ?              ?        ?  ?
        "#]].assert_eq(&list(&peers, Columns::WithDisks));
        expect!["2 of 4 up, 5.0 GiB (25%) of 20.0 GiB used, 12 blocks to move at 3.0 MiB/s"]
            .assert_eq(&peers.summary());
    }
}
