//! The objects of the metadata as programs get them: what `--json`, `watch` and `metadata dump` print. The names of the
//! fields never change; `docs/reference/json.md` lists them.

pub mod backups;
pub mod cluster;
pub mod peers;
pub mod status;
pub mod users;
pub mod volumes;

use serde::Serialize;
use serde_json::Value;
use torus_metadata::{
    Feed, GlobalMetadata, Group, GroupMember, Head, Healing, LogPosition, Peer, Ring, RingMember,
    Session, Snapshot, Volume, VolumeDefaults, Window,
};
use uuid::Uuid;

use crate::clock::utc;
use crate::declare::record;
use crate::status::state::Role;
use crate::volumes::lineage::{clones, clones_of, is_leftover, parent};
use crate::volumes::settings::{self, SettingsRecord};
pub use crate::volumes::settings::{DefaultsRecord, defaults};

/// A record as a tree, to print it or to compare its fields.
pub fn to_json(record: impl Serialize) -> Value {
    serde_json::json!(record)
}

record! {
    pub fn cluster(global: &GlobalMetadata) -> ClusterRecord {
        id: Uuid = global.cluster,
        block_size: u32 = global.block_size,
        block_spec: String = global.block_spec.to_string(),
    }
}

record! {
    pub fn healing(healing: &Healing) -> HealingRecord {
        heal_after_ms: Option<u64> = healing.after_ms,
        maintenance: bool = healing.is_in_maintenance,
        rebuild_rate: Option<u64> = healing.rebuild_rate,
        min_rebuild_rate: Option<u64> = healing.rebuild_rate_min,
        balance: bool = healing.balances(),
        slow_peers: &'static str = healing.slow_peers.unwrap_or_default().name(),
    }
}

record! {
    /// What `torusctl cluster` sets.
    pub fn cluster_settings(of_healing: &Healing, of_volumes: &VolumeDefaults) -> ClusterSettingsRecord {
        #[serde(flatten)]
        healing: HealingRecord = healing(of_healing),
        #[serde(flatten)]
        defaults: DefaultsRecord = defaults(of_volumes),
    }
}

record! {
    pub fn ring(ring: &Ring) -> RingRecord {
        version: u64 = ring.version.0,
        kind: String = ring.kind.to_string(),
        replication: u32 = ring.replication,
        members: Vec<RingMemberRecord> = ring.members.iter().map(ring_member).collect(),
    }
}

record! {
    pub fn ring_member(member: &RingMember) -> RingMemberRecord {
        uuid: Uuid = member.peer.0,
        weight: u64 = member.size(),
        corrected_weight: u64 = member.weight,
        zone: String = member.zone.clone(),
        away: bool = member.is_away,
        class: Option<String> = member.class.as_ref().map(ToString::to_string),
    }
}

record! {
    pub fn group(group: &Group) -> GroupRecord {
        voters_max: u32 = group.voters_max,
        joint: bool = group.joint,
        members: Vec<GroupMemberRecord> = group.members.iter().map(group_member).collect(),
    }
}

record! {
    pub fn group_member(member: &GroupMember) -> GroupMemberRecord {
        id: u64 = member.node.0,
        address: String = member.address.clone(),
        role: Role = if member.votes { Role::Voter } else { Role::Learner },
    }
}

record! {
    pub fn peer(peer: &Peer) -> PeerRecord {
        uuid: Uuid = peer.id.0,
        id: Option<u64> = peer.node.map(|node| node.0),
        address: String = peer.address.clone(),
        zone: String = peer.zone.clone(),
        size_blocks: u64 = peer.size_blocks,
        presence: String = peer.presence.to_string(),
    }
}

record! {
    pub fn session(session: &Session) -> SessionRecord {
        id: u64 = session.id.0,
        owner: String = session.owner.clone(),
        ttl_ms: u32 = session.ttl_ms,
    }
}

record! {
    pub fn lost_client(lost: &torus_metadata::LostClient) -> LostClientRecord {
        owner: String = lost.owner.clone(),
        /// `expired`, `evicted`, `revoked` or `failed`.
        cause: &'static str = lost.cause.name(),
    }
}

record! {
    /// `volumes` are those that may be its parent or its clones.
    pub fn volume(volume: &Volume, volumes: &[Volume]) -> VolumeRecord {
        name: String = volume.name.clone(),
        id: u64 = volume.id.get(),
        size: u64 = volume.size,
        block_spec: String = volume.block_spec.to_string(),
        in_use_by: Option<String> = volume.user().map(str::to_owned),
        /// The client that has lost the volume, until one opens it again.
        lost_client: Option<LostClientRecord> = volume.lost_client.as_deref().map(lost_client),
        shared_by: Vec<String> = volume.sharers.values().cloned().collect(),
        mirror: Option<String> = volume.mirror.clone(),
        incomplete: bool = volume.is_incomplete,
        epoch: u64 = volume.epoch.0,
        inode_index: u64 = volume.inode_index.0,
        head: Option<HeadRecord> = volume.head.as_ref().map(head),
        windows: Vec<WindowRecord> = volume.windows.iter().map(window).collect(),
        parent: Option<String> = parent(volume, volumes),
        snapshots: Vec<SnapshotRecord> =
            volume.listed_snapshots().map(|it| snapshot(volume, it, volumes)).collect(),
        clones: Vec<String> = owned(clones(volume, volumes)),
        requests: Vec<u64> = volume.requests.iter().map(|request| request.id.0).collect(),
        left_by_import: bool = is_leftover(volume),
        encrypted: bool = volume.key.is_some(),
        #[serde(flatten)]
        settings: SettingsRecord = settings::record(volume),
        feed: Option<&'static str> = feed(volume),
    }
}

record! {
    pub fn snapshot(volume: &Volume, snapshot: &Snapshot, volumes: &[Volume]) -> SnapshotRecord {
        name: String = snapshot.name.clone(),
        id: u64 = snapshot.id.0,
        size: u64 = snapshot.size,
        created_ms: u64 = snapshot.created_ms,
        created: String = utc(snapshot.created_ms),
        head: HeadRecord = head(&snapshot.head),
        readers: usize = snapshot.readers.len(),
        protected: bool = snapshot.is_protected,
        owner: Option<String> = snapshot.owner.as_ref().map(ToString::to_string),
        clones: Vec<String> = owned(clones_of(volume, snapshot, volumes)),
    }
}

record! {
    pub fn head(head: &Head) -> HeadRecord {
        volume: u64 = head.volume.get(),
        inode: u64 = head.inode.0,
        blocks: u64 = head.blocks,
        epoch: u64 = head.epoch.0,
        position: PositionRecord = position(head.position),
    }
}

record! {
    pub fn position(position: LogPosition) -> PositionRecord {
        inode: u64 = position.inode.0,
        block: u64 = position.block.0,
        offset: u32 = position.offset,
    }
}

record! {
    pub fn window(window: &Window) -> WindowRecord {
        epoch: u64 = window.epoch.0,
        inode: u64 = window.inode.0,
        ring: u64 = window.ring.0,
        first: u64 = window.first.0,
        count: u64 = window.count,
        excluded: Vec<Uuid> = window.excluded.iter().map(|peer| peer.0).collect(),
    }
}

fn owned(names: Vec<&str>) -> Vec<String> {
    names.into_iter().map(str::to_owned).collect()
}

/// What peers do to bring data into a volume.
pub fn feed(volume: &Volume) -> Option<&'static str> {
    volume.feed.as_ref().map(|feed| match feed {
        Feed::Preparing => "preparing",
        Feed::Filling { .. } => "filling",
        Feed::Standby => "standby",
        Feed::Replaying(_) => "replaying",
    })
}
