//! Each command of `torusctl` has a route in the HTTP API, or a reason to lack one.

use std::collections::BTreeSet;

use serde_json::Value;

use super::help::ALL;

/// A command stands for its subcommands too.
const WITHOUT_ROUTE: &[(&[&str], &str)] = &[
    (&["disk", "recover"], "works on this host's disks"),
    (&["host init", "host join", "host leave"], "sets up this host"),
    (&["host list", "host ticket"], "combines the list of peers, and a token"),
    (&["client recover", "credentials recover"], "reads the key in a data directory"),
    (&["metadata"], "saves the metadata to a file, or belongs to its recovery from one"),
    (&["client review", "credentials review"], "belongs to the recovery of the metadata"),
    (
        &["client password", "credentials password"],
        "a token must not be able to get itself a password",
    ),
    (&["backup offline"], "works without a cluster"),
    (&["init"], "runs before there are credentials"),
    (&["volume export", "volume set-key"], "needs files or keys that only this host has"),
    (&["volume bisect"], "runs a command on this host"),
    (&["console", "login"], "a token must not be able to get itself a longer one"),
    (&["authority"], "makes the new key on this host, and ends all tokens"),
    (&["wait", "backup wait", "watch"], "only waits; poll the health, the job or the events"),
    (&["kubernetes"], "prints objects for kubectl"),
    (&["peer blocks", "peer log-level", "peer workers", "ring explain"], "debugs daemons"),
    (&["member remove"], "leaves a peer half removed; removing the peer includes it"),
    (&["completion", "version"], "is about torusctl itself"),
];

/// Whether one is the other, or a part of it.
fn overlap(one: &str, other: &str) -> bool {
    one.split(' ').zip(other.split(' ')).all(|(one, other)| one == other)
}

#[test]
fn each_command_has_a_route_or_a_reason() {
    // The system test `api` keeps this file current.
    let description: Value =
        serde_json::from_str(include_str!("../../../docs/reference/openapi.json")).unwrap();
    let paths = description["paths"].as_object().unwrap().values();
    let operations = paths.flat_map(|path| path.as_object().unwrap().values());
    let routed = operations.flat_map(|it| it["x-commands"].as_array().unwrap());
    let routed: BTreeSet<_> = routed.map(|it| it.as_str().unwrap()).collect();
    let excused: Vec<_> = WITHOUT_ROUTE.iter().flat_map(|it| it.0).copied().collect();
    let leaves = ALL.iter().filter(|help| !help.has_commands());
    let commands: Vec<_> = leaves.filter_map(|it| it.command.strip_prefix("torusctl ")).collect();
    for command in &commands {
        let has_route = routed.iter().any(|it| overlap(it, command));
        assert_ne!(has_route, excused.iter().any(|it| overlap(it, command)), "{command}");
    }
    for name in routed.iter().chain(&excused) {
        assert!(commands.iter().any(|it| overlap(it, name)), "there is no command {name}");
    }
}
