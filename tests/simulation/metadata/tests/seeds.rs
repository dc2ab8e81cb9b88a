//! A short run of the simulation of the metadata group, and a check that runs are reproducible.

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_simulate-metadata");
    Command::new(program).args(arguments).output().expect("the simulation can be started")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn no_seed_fails_and_every_fault_occurs() {
    let output = simulate(&["--seeds", "40", "--quiet"]);
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn a_seed_gives_the_same_run_in_every_process() {
    for seed in ["1", "2", "3"] {
        // Compares the whole output, not only the hash. Lines that name the temporary folder are left
        // out, because its name has the process ID.
        let [first, second] = [0, 1].map(|_| {
            let output = simulate(&["--seed", seed]);
            assert!(output.status.success(), "{}", text(&output));
            let is_same = |line: &&str| !line.contains("torus-simulate-metadata-");
            text(&output).lines().filter(is_same).map(str::to_owned).collect::<Vec<_>>()
        });
        assert!(first == second, "seed {seed} gave two different runs");
    }
}

#[test]
fn different_seeds_give_different_runs() {
    let [first, second] = ["1", "2"].map(|seed| text(&simulate(&["--seed", seed, "--quiet"])));
    assert_ne!(first.split("trace").last(), second.split("trace").last());
}
