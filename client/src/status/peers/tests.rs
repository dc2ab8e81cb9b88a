//! The peers as `peer list` shows them.

use expect_test::expect;
use torus_metadata::Ring;

use super::*;
use crate::fixtures::{group, metadata, peer, ring, up};
use crate::peers::rings::change;

#[test]
fn a_peer_without_a_store_is_starting() {
    let mut metadata = metadata(&[1]);
    metadata.peers.truncate(1);
    let peers = Peers::new(&metadata, &group(&[true, true, false]), &up(&[1]));
    let states: Vec<_> = peers.peers.iter().map(|row| row.state.clone()).collect();
    assert_eq!(states, [State::Up, State::Starting, State::Down]);
    assert!(peers.balanced, "those have no blocks to move");
}

#[test]
fn the_ring_is_balanced_if_all_peers_that_matter_say_so() {
    let balanced = |ring: Ring, statuses: &Statuses| {
        let metadata = Metadata { ring, ..metadata(&[]) };
        Peers::new(&metadata, &group(&[true, true, true]), statuses).balanced
    };
    assert!(balanced(ring(&[1, 2]), &up(&[1, 2])));
    assert!(!balanced(ring(&[1, 2]), &up(&[1])), "a member is down");
    assert!(balanced(ring(&[1]), &up(&[1])), "another peer is down");
    let newer = change(&ring(&[1, 2]), &[], &[peer(2).id]).unwrap();
    assert!(!balanced(newer, &up(&[1, 2])), "they follow an older ring");
}

#[test]
fn programs_get_bytes() {
    let mut metadata = metadata(&[1]);
    metadata.peers.truncate(1);
    metadata.group.members.truncate(1);
    let peers = Peers::new(&metadata, &group(&[true, true, true]), &up(&[1]));
    expect![[r#"
        {
          "balanced": true,
          "blocks_to_move": 0,
          "classes": [],
          "peers": [
            {
              "address": "127.0.0.1:40001",
              "blocks_moved": 0,
              "blocks_to_move": 0,
              "bytes_moved": 0,
              "bytes_per_second": 0,
              "class": null,
              "counted_revision": null,
              "damaged_blocks": 0,
              "damaged_volume": null,
              "data_dir": null,
              "device": null,
              "faults": {
                "damaged_copies": 0,
                "failed_reads": 0,
                "is_failing": false,
                "sick_hours": 0
              },
              "host": "127.0.0.1",
              "host_name": null,
              "id": 1,
              "machine": null,
              "member": true,
              "presence": "unknown",
              "reads_directly": false,
              "reserve": 1073741824,
              "ring": 2,
              "size": 21474836480,
              "state": "up",
              "sync_micros": 0,
              "unchecked_blocks": 0,
              "used": 5368709120,
              "uuid": "00000000-0000-0000-0000-000000000001",
              "version": "0.1.0",
              "vote": "leader",
              "zone": ""
            }
          ],
          "ring": 2,
          "size": 21474836480,
          "used": 5368709120
        }"#]]
    .assert_eq(&format!("{:#}", serde_json::json!(peers)));
}
