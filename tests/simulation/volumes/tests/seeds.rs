//! Short runs of the simulations of volumes and of the features, and tests that a seed determines its run.
#![expect(clippy::print_stdout, reason = "tests print what they measured")]

use std::path::Path;
use std::time::Duration;

use torus_simulate::{
    AdmissionBug, FEATURES, FeatureBug, Mutation, OPERATOR, ROOM, RoomBug, SICK, SIMULATION,
    STATES, SickBug, StateBug, simulate,
};
use torus_simulation::{Limit, PlantedBug};
use torus_tests::run;

/// Enough for all expected events. The number is fixed, so that the result is the same on every machine.
const SEEDS: u64 = 400;

#[test]
fn no_seed_finds_a_violation() {
    let batch = SIMULATION.run_batch(1, Limit::Seeds(SEEDS), None, |_| {});
    println!("{}", batch.summary());
    let failed: Vec<_> = batch
        .failures
        .iter()
        .map(|report| {
            format!("seed {}: {}", report.seed, report.violation.as_deref().unwrap_or(""))
        })
        .collect();
    assert!(failed.is_empty(), "repeat with simulate --seed SEED:\n{}", failed.join("\n"));
    let missing = SIMULATION.missing_events(&batch);
    assert!(missing.is_empty(), "these never happened: {missing:?}");
}

#[test]
fn a_seed_gives_the_same_run_in_every_process() {
    let program = Path::new(env!("CARGO_BIN_EXE_simulate"));
    for seed in 1..=6_u64 {
        let here = format!("trace {:016x}", simulate(seed, None, false).hash);
        let arguments = ["--seed".to_owned(), seed.to_string(), "--quiet".to_owned()];
        let other = run(program, arguments, Duration::from_secs(60)).success();
        assert!(
            other.stdout.contains(&here),
            "seed {seed}: {here}, and elsewhere {}",
            other.stdout
        );
    }
}

#[test]
fn planted_bugs_of_volumes_are_found() {
    // Only those that are found quickly; `simulate --mutate all` plants all of them. The slowest takes 70 seeds on average,
    // and other seeds after each change of what the volume does.
    for mutation in [
        Mutation::FuaIgnored,
        Mutation::HeadNotDurable,
        Mutation::AnyCopy,
        Mutation::SyncedLengthUnknown,
        Mutation::NothingSynced,
    ] {
        let batch = SIMULATION.run_batch(1, Limit::Seeds(1000), Some(mutation), |_| {});
        assert!(!batch.failures.is_empty(), "{} was not found", mutation.name());
    }
}

#[test]
fn the_features_are_safe_together() {
    let batch = FEATURES.run_batch(1, Limit::Seeds(40), None, |_| {});
    let failures: Vec<_> = batch.failures.iter().map(|it| (it.seed, &it.violation)).collect();
    assert_eq!(failures, []);
}

/// A replay never ends here if its peer waits for another view than the one that it reads.
#[test]
fn rare_seeds_of_the_features_pass() {
    for seed in [329_080_061, 329_080_167] {
        assert_eq!((FEATURES.simulate)(seed, None, false).violation, None, "{seed}");
    }
}

#[test]
fn a_seed_of_the_features_always_gives_the_same_run() {
    let hash = || (FEATURES.simulate)(3, None, false).hash;
    assert_eq!(hash(), hash());
}

#[test]
fn each_planted_bug_of_the_features_is_found() {
    for bug in FeatureBug::ALL {
        let batch = FEATURES.run_batch(1, Limit::Seeds(200), Some(*bug), |_| {});
        assert!(!batch.failures.is_empty(), "{bug:?}");
    }
}

#[test]
fn the_states_of_volumes_stand_their_trial() {
    let batch = STATES.run_batch(1, Limit::Seeds(30), None, |_| {});
    let failures: Vec<_> = batch.failures.iter().map(|it| (it.seed, &it.violation)).collect();
    assert_eq!(failures, []);
}

/// - 529: a writer frees its map while a census reads it.
/// - 861: two copies of the log rot while the third is down.
/// - 937: a host fails beside a full one.
/// - 1572: the disk with a damaged piece is lost while other peers are down.
#[test]
fn rare_seeds_of_the_states_pass() {
    for seed in [529, 861, 937, 1572] {
        assert_eq!((STATES.simulate)(seed, None, false).violation, None, "{seed}");
    }
}

#[test]
fn a_seed_of_the_states_always_gives_the_same_run() {
    let hash = || (STATES.simulate)(3, None, false).hash;
    assert_eq!(hash(), hash());
}

#[test]
fn a_planted_bug_in_each_source_of_evidence_is_found() {
    for bug in StateBug::ALL {
        let batch = STATES.run_batch(1, Limit::Seeds(400), Some(*bug), |_| {});
        assert!(!batch.failures.is_empty(), "{bug:?}");
    }
}

#[test]
fn no_command_of_a_careless_operator_stops_a_volume() {
    let batch = OPERATOR.run_batch(1, Limit::Seeds(20), None, |_| {});
    assert_eq!(Vec::from_iter(batch.failures.iter().map(|it| (it.seed, &it.violation))), []);
}

#[test]
fn a_planted_bug_in_each_rule_of_the_admission_check_is_found() {
    for bug in AdmissionBug::ALL {
        let batch = OPERATOR.run_batch(1, Limit::Seeds(400), Some(*bug), |_| {});
        assert!(!batch.failures.is_empty(), "{bug:?}");
    }
}

#[test]
fn one_sick_component_holds_nobody_up_and_is_named() {
    let batch = SICK.run_batch(1, Limit::Seeds(100), None, |_| {});
    assert_eq!(Vec::from_iter(batch.failures.iter().map(|it| (it.seed, &it.violation))), []);
    assert!(SICK.missing_events(&batch).is_empty());
    for bug in SickBug::ALL {
        let batch = SICK.run_batch(1, Limit::Seeds(100), Some(*bug), |_| {});
        assert!(!batch.failures.is_empty(), "{bug:?}");
    }
}

/// A disk reads slowly, and the writes of 16 volumes explain that in one period of three.
#[test]
fn a_slow_disk_is_named_between_bursts_of_writes() {
    assert_eq!((SICK.simulate)(262_030_558, None, false).violation, None);
}

#[test]
fn a_cluster_that_is_full_of_cold_data_takes_writes_again() {
    let batch = ROOM.run_batch(1, Limit::Seeds(20), None, |_| {});
    assert_eq!(Vec::from_iter(batch.failures.iter().map(|it| (it.seed, &it.violation))), []);
    assert!(ROOM.missing_events(&batch).is_empty());
    assert!(
        !ROOM.run_batch(1, Limit::Seeds(4), Some(RoomBug::NoUpkeep), |_| {}).failures.is_empty()
    );
}
