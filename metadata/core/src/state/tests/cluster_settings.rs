//! Several settings of the cluster in one command, and the loan of the reserve.

use super::feeds::apply;
use super::script::prepared;
use crate::model::{ClusterSetting, Command, FeatureLevel};
use crate::state::State;

fn state() -> State {
    State { level: FeatureLevel::OWN, ..prepared("create v 4096") }
}

#[test]
fn a_refused_setting_leaves_the_others_unchanged() {
    let mut state = state();
    let before = state.clone();
    let settings = vec![
        ClusterSetting::Name(Some("prod".to_owned())),
        ClusterSetting::RebuildRate(Some(1 << 20)),
        ClusterSetting::VotersMax(0),
    ];
    apply(&mut state, Command::ChangeCluster(settings)).unwrap_err();
    assert_eq!(state, before);
}

#[test]
fn a_change_keeps_the_settings_that_it_does_not_name() {
    let mut state = state();
    for setting in [ClusterSetting::RebuildRate(Some(1 << 20)), ClusterSetting::Balance(false)] {
        apply(&mut state, Command::ChangeCluster(vec![setting])).unwrap();
    }
    assert_eq!((state.healing.rebuild_rate, state.healing.balance), (Some(1 << 20), Some(false)));
}

#[test]
fn a_loan_ends_only_when_it_is_due() {
    let mut state = state();
    let former_settings = state.healing;
    apply(&mut state, Command::LendReserve(Some(5000))).unwrap();
    // Older programs send all settings, and do not know of the loan.
    apply(&mut state, Command::SetHealing(former_settings)).unwrap();
    assert_eq!(state.healing.reserve_lent_until_ms, Some(5000));
    assert_eq!(state.next_reserve_command(4999), None);
    assert_eq!(state.next_reserve_command(5000), Some(Command::LendReserve(None)));
}
