//! Where a data directory runs with each configuration.

use clap::{Args, Command, FromArgMatches};
use expect_test::{Expect, expect};

use super::*;
use crate::own_address::own_address;

/// Starts the data directory of peer 2 at `a:40001`. Peer 1 is at `a:40000`, and peer 3 at `b:40000`.
#[track_caller]
fn check(arguments: &str, expected: Expect) {
    let words = std::iter::once("torusd").chain(arguments.split_whitespace());
    let matches = Options::augment_args(Command::new("torusd")).get_matches_from(words);
    let options = Options::from_arg_matches(&matches).unwrap();
    let others = [(1, "a:40000"), (3, "b:40000")];
    let membership = Membership {
        cluster: Uuid::nil(),
        node: NodeId(2),
        address: "a:40001".parse().unwrap(),
        others: others.map(|(node, address)| (NodeId(node), address.parse().unwrap())).into(),
    };
    let place = Place::decide(&options, own_address(&options, true).unwrap(), Some(membership));
    let listen = place.listen.map(|it| format!(", listens on {it}")).unwrap_or_default();
    expected.assert_eq(&format!("{:?} at {}{listen}", place.fit, place.address));
}

#[test]
fn a_disk_in_the_place_of_its_neighbour_keeps_its_address() {
    check("--peer-address a:40001", expect!["Own at a:40001"]);
    check("--peer-address a:40000", expect!["Swapped(NodeId(1)) at a:40001"]);
    check("", expect!["Swapped(NodeId(1)) at a:40001"]);
    check(
        "--peer-address a:40000 --listen-address 0.0.0.0:40000",
        expect!["Swapped(NodeId(1)) at a:40001, listens on 0.0.0.0:40001"],
    );
    check("--listen-address a:40000", expect!["Swapped(NodeId(1)) at a:40001, listens on a:40001"]);
}

#[test]
fn any_other_address_needs_a_word_of_the_operator() {
    check("--peer-address a:40002", expect!["Unexplained at a:40002"]);
    check("--peer-address b:40000", expect!["Unexplained at b:40000"]);
    check(
        "--peer-address a:40000 --listen-address 0.0.0.0:5000",
        expect!["Unexplained at a:40000, listens on 0.0.0.0:5000"],
    );
    check("--peer-address c:40000 --moved-from a:40000", expect!["Unexplained at c:40000"]);
    check("--peer-address c:40000 --moved-from a:40001", expect!["Moved at c:40000"]);
    check("--peer-address a:40000 --moved-from a:40001", expect!["Moved at a:40000"]);
}
