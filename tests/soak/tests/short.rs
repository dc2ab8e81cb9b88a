//! The short form of the metadata soak; `make soak-metadata` is the long one.
#![expect(clippy::print_stdout, reason = "tests print what they measured")]

use torus_soak::{Form, run};

#[test]
#[ignore = "needs root"]
fn clients_see_linearizable_results_under_every_kind_of_fault() {
    let report = run(1, Form::Short);
    println!("{report}");
    assert!(report.passed());
}
