//! The objects of the metadata as JSON: what `--json`, `watch` and `metadata dump` print.

use std::num::NonZero;

use serde_json::{Value, json};
use torus_metadata::{
    Feed, GlobalMetadata, Group, GroupMember, Head, Healing, Limits, Peer, Ring, RingMember,
    Session, Snapshot, Volume, Window,
};

use crate::clock::utc;
use crate::volumes::lineage::{clones, clones_of, is_leftover, parent};

pub fn cluster(global: &GlobalMetadata) -> Value {
    json!({
        "id": global.cluster,
        "block_size": global.block_size,
        "block_spec": global.block_spec.to_string(),
    })
}

pub fn healing(healing: &Healing) -> Value {
    json!({
        "heal_after_ms": healing.after_ms,
        "maintenance": healing.is_in_maintenance,
        "rebuild_rate": healing.rebuild_rate,
    })
}

pub fn ring(ring: &Ring) -> Value {
    let member = |it: &RingMember| json!({ "uuid": it.peer.0, "weight": it.weight, "zone": it.zone, "away": it.is_away });
    json!({
        "version": ring.version.0,
        "kind": ring.kind.to_string(),
        "replication": ring.replication,
        "members": ring.members.iter().map(member).collect::<Vec<_>>(),
    })
}

pub fn group(group: &Group) -> Value {
    let member = |it: &GroupMember| {
        let role = if it.votes { "voter" } else { "learner" };
        json!({ "id": it.node.0, "address": it.address, "role": role })
    };
    json!({
        "voters_max": group.voters_max,
        "joint": group.joint,
        "members": group.members.iter().map(member).collect::<Vec<_>>(),
    })
}

pub fn peer(peer: &Peer) -> Value {
    json!({
        "uuid": peer.id.0,
        "id": peer.node.map(|node| node.0),
        "address": peer.address,
        "zone": peer.zone,
        "size_blocks": peer.size_blocks,
        "presence": peer.presence.to_string(),
    })
}

pub fn session(session: &Session) -> Value {
    json!({ "id": session.id.0, "owner": session.owner, "ttl_ms": session.ttl_ms })
}

/// A volume; `volumes` are those that may be its parent or its clones.
pub fn volume(volume: &Volume, volumes: &[Volume]) -> Value {
    let snapshots = volume.snapshots.iter().map(|it| snapshot(volume, it, volumes));
    json!({
        "name": volume.name,
        "id": volume.id.get(),
        "size": volume.size,
        "block_spec": volume.block_spec.to_string(),
        "in_use_by": volume.lock.as_ref().map(|lock| &lock.owner),
        "epoch": volume.epoch.0,
        "inode_index": volume.inode_index.0,
        "head": volume.head.as_ref().map(head),
        "windows": volume.windows.iter().map(window).collect::<Vec<_>>(),
        "parent": parent(volume, volumes),
        "snapshots": snapshots.collect::<Vec<_>>(),
        "clones": clones(volume, volumes),
        "requests": volume.requests.iter().map(|request| request.id.0).collect::<Vec<_>>(),
        "left_by_import": is_leftover(volume),
        "encrypted": volume.key.is_some(),
        "limits": limits(volume.limits),
        "labels": volume.labels,
        "feed": feed(volume),
    })
}

pub fn snapshot(volume: &Volume, snapshot: &Snapshot, volumes: &[Volume]) -> Value {
    json!({
        "name": snapshot.name,
        "id": snapshot.id.0,
        "size": snapshot.size,
        "created_ms": snapshot.created_ms,
        "created": utc(snapshot.created_ms),
        "head": head(&snapshot.head),
        "readers": snapshot.readers.len(),
        "protected": snapshot.is_protected,
        "clones": clones_of(volume, snapshot, volumes),
    })
}

pub fn head(head: &Head) -> Value {
    json!({
        "volume": head.volume.get(),
        "inode": head.inode.0,
        "blocks": head.blocks,
        "epoch": head.epoch.0,
        "position": {
            "inode": head.position.inode.0,
            "block": head.position.block.0,
            "offset": head.position.offset,
        },
    })
}

fn window(window: &Window) -> Value {
    json!({
        "epoch": window.epoch.0,
        "inode": window.inode.0,
        "ring": window.ring.0,
        "first": window.first.0,
        "count": window.count,
        "excluded": window.excluded.iter().map(|peer| peer.0).collect::<Vec<_>>(),
    })
}

/// What peers do to bring data into a volume.
pub fn feed(volume: &Volume) -> Option<&'static str> {
    volume.feed.as_ref().map(|feed| match feed {
        Feed::Preparing => "preparing",
        Feed::Filling { .. } => "filling",
        Feed::Standby => "standby",
    })
}

pub fn limits(limits: Limits) -> Value {
    let [iops, bytes, burst] =
        [limits.iops, limits.bytes_per_second, limits.burst_ms].map(NonZero::new);
    json!({ "iops": iops, "bytes_per_second": bytes, "burst_ms": burst })
}

/// `team=web tier=gold`
pub fn labels(volume: &Volume) -> String {
    volume.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}
