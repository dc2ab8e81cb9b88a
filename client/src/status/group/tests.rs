//! The group as `member list` shows it.

use expect_test::expect;
use serde_json::json;
use torus_metadata::NodeId;
use uuid::Uuid;

use super::*;
use crate::fixtures::{group, group_status};

#[test]
fn a_member_that_does_not_answer_is_no_leader() {
    let group = group(&[false, true, true]);
    assert_eq!((group.leader.as_deref(), group.members[0].role), (None, Role::Voter));
    expect![[r#"
        {
          "applied": 120,
          "cluster": "00000000-0000-0000-0000-000000000007",
          "committed": 120,
          "feature_level": 11,
          "generation": 1,
          "joint": false,
          "leader": null,
          "members": [
            {
              "address": "127.0.0.1:40001",
              "applied": null,
              "feature_level": null,
              "id": 1,
              "is_full": false,
              "lag": 0,
              "role": "voter",
              "snapshot_age_ms": null,
              "state": "down",
              "unsaved": null,
              "version": null
            },
            {
              "address": "127.0.0.1:40002",
              "applied": 120,
              "feature_level": 11,
              "id": 2,
              "is_full": false,
              "lag": 1,
              "role": "voter",
              "snapshot_age_ms": 65000,
              "state": "up",
              "unsaved": 20,
              "version": "0.1.0"
            },
            {
              "address": "127.0.0.1:40003",
              "applied": 120,
              "feature_level": 11,
              "id": 3,
              "is_full": false,
              "lag": null,
              "role": "learner",
              "snapshot_age_ms": 65000,
              "state": "up",
              "unsaved": 20,
              "version": "0.1.0"
            }
          ],
          "quorum_acked_ms": null,
          "revision": 9,
          "sessions": 4,
          "term": 2,
          "voters_max": 5
        }"#]]
    .assert_eq(&format!("{:#}", json!(group)));
}

#[test]
fn other_daemons_at_the_address_of_a_member_are_recognised() {
    let status = group_status();
    let elsewhere = GroupStatus { cluster: Uuid::from_u128(8), ..status.clone() };
    let another = GroupStatus { node: NodeId(9), ..status.clone() };
    let answers =
        [MemberProbe::Member(elsewhere), MemberProbe::Member(another), MemberProbe::Waits];
    let group = Group::new(&status, &answers);
    let states: Vec<_> = group.members.iter().map(|row| row.state.clone()).collect();
    assert_eq!(states, [State::OtherCluster, State::OtherMember, State::NoMember]);
    assert_eq!(group.leader, None);
}
