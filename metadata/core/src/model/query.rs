//! Queries of the state. [`Query`] and [`Answer`] are the messages. Callers use
//! [`Queries`](crate::Queries), where each query has its own type of result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use crate::model::healing::{Healing, Maintenance};
use crate::model::{
    AuditEntry, FeatureLevel, GlobalMetadata, Group, Incident, IssuedCredentials, Ledger, Peer,
    Record, Revision, Ring, RingVersion, Sacrifices, Session, SnapshotId, Table, Token, Volume,
    VolumeDefaults,
};

/// A query of the state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Query {
    /// Answered by [`Answer::Cluster`].
    #[n(0)]
    Cluster,
    #[n(1)]
    Volumes,
    #[n(2)]
    VolumeByName(#[n(0)] String),
    #[n(3)]
    VolumeById(#[n(0)] VolumeId),
    /// The current ring (`None`), or an older one that an open window still refers to.
    #[n(4)]
    Ring(#[n(0)] Option<RingVersion>),
    #[n(5)]
    Peers,
    #[n(6)]
    Sessions,
    #[n(7)]
    Group,
    #[n(8)]
    Tokens,
    #[n(9)]
    Credentials,
    /// The last page of the audit trail.
    #[n(10)]
    Audit,
    /// The page after the entry with this number.
    #[n(11)]
    AuditAfter(#[n(0)] u64),
    #[n(12)]
    IncidentsAfter(#[n(0)] u64),
    #[n(13)]
    Record(#[n(0)] Table, #[n(1)] String),
    /// All records of a table, if one has changed after this revision.
    #[n(14)]
    Records(#[n(0)] Table, #[n(1)] Revision),
    /// A page of the volumes, from this ID on. Needs level 8.
    #[n(15)]
    VolumesFrom(#[n(0)] VolumeId),
    /// Needs level 11.
    #[n(16)]
    Ledger,
    /// A volume with its ancestors and descendants outside of the trash. Members before level 11 know neither this query
    /// nor those that follow.
    #[n(17)]
    Family(#[n(0)] VolumeId),
    /// The volumes outside of the trash.
    #[n(18)]
    LiveVolumes,
    /// Which of these volumes were deleted for good.
    #[n(19)]
    Deleted(#[n(0)] Vec<VolumeId>),
    /// Those of these volumes that exist, also in the trash.
    #[n(20)]
    VolumesById(#[n(0)] BTreeSet<VolumeId>),
    /// The records of a table, except those that are [about other volumes](Table::volumes_of) only.
    #[n(21)]
    RecordsAbout(#[n(0)] Table, #[n(1)] VolumeId),
}

/// The answer to a query, with the revision at which the state was read.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(clippy::large_enum_variant, reason = "moved once a question")]
pub enum Answer {
    /// `global` is `None` before `init`. `last_volume_id` is the last volume ID that was assigned:
    /// smaller IDs without a volume belong to deleted volumes, unless they are lost. `generation`
    /// counts the groups that have continued with the state.
    #[n(0)]
    Cluster {
        #[n(0)]
        global: Option<GlobalMetadata>,
        #[n(1)]
        last_volume_id: u64,
        #[n(2)]
        generation: u64,
        #[n(3)]
        level: FeatureLevel,
        #[n(4)]
        revision: Revision,
        #[n(5)]
        #[cbor(default)]
        healing: Healing,
        #[n(6)]
        #[cbor(default)]
        defaults: VolumeDefaults,
        #[n(7)]
        name: Option<String>,
        #[n(8)]
        maintenance: Option<Maintenance>,
        #[n(9)]
        sacrifices: Option<Sacrifices>,
    },
    /// `lost`: IDs that a former generation may have assigned to volumes that are not known here.
    #[n(1)]
    Volumes {
        #[n(0)]
        volumes: Vec<Volume>,
        #[n(1)]
        last_volume_id: u64,
        #[n(2)]
        lost: Vec<RangeInclusive<u64>>,
        #[n(3)]
        revision: Revision,
        /// The volumes in the trash. They have their own field, so that old clients do not list them.
        #[n(4)]
        #[cbor(default)]
        trash: Vec<Volume>,
    },
    #[n(2)]
    Volume {
        #[n(0)]
        volume: Option<Volume>,
        #[n(1)]
        revision: Revision,
    },
    #[n(3)]
    Ring {
        #[n(0)]
        ring: Option<Ring>,
        #[n(1)]
        revision: Revision,
    },
    #[n(4)]
    Peers {
        #[n(0)]
        peers: Vec<Peer>,
        #[n(1)]
        revision: Revision,
    },
    #[n(5)]
    Sessions {
        #[n(0)]
        sessions: Vec<Session>,
        #[n(1)]
        revision: Revision,
    },
    #[n(6)]
    Group {
        #[n(0)]
        group: Group,
        #[n(1)]
        revision: Revision,
    },
    /// May include credentials that have expired.
    #[n(8)]
    Credentials {
        #[n(0)]
        credentials: Vec<IssuedCredentials>,
        #[n(1)]
        revision: Revision,
        /// How many of them are [unconfirmed](Ledger::unconfirmed).
        #[n(2)]
        #[cbor(default)]
        unconfirmed: usize,
    },
    #[n(14)]
    Ledger {
        #[n(0)]
        ledger: Ledger,
        #[n(1)]
        generation: u64,
        #[n(2)]
        revision: Revision,
    },
    /// Changes that users have made, oldest first.
    #[n(9)]
    Audit {
        #[n(0)]
        entries: Vec<AuditEntry>,
        #[n(1)]
        revision: Revision,
        /// The number of the entry before the first one.
        #[n(2)]
        #[cbor(default)]
        after: u64,
    },
    /// Incidents with their numbers, oldest first.
    #[n(10)]
    Incidents {
        #[n(0)]
        incidents: Vec<(u64, Incident)>,
        #[n(1)]
        revision: Revision,
    },
    #[n(11)]
    Record {
        #[n(0)]
        record: Option<Record>,
        #[n(1)]
        revision: Revision,
    },
    #[n(12)]
    Records {
        #[n(0)]
        records: Option<BTreeMap<String, Record>>,
        #[n(1)]
        revision: Revision,
    },
    #[n(13)]
    VolumePage {
        #[n(0)]
        volumes: Vec<Volume>,
        /// Where the next page begins.
        #[n(1)]
        next: Option<VolumeId>,
        #[n(2)]
        revision: Revision,
    },
    #[n(15)]
    Deleted {
        #[n(0)]
        volumes: Vec<VolumeId>,
        #[n(1)]
        revision: Revision,
    },
    /// May include tokens that have expired.
    #[n(7)]
    Tokens {
        #[n(0)]
        tokens: Vec<Token>,
        #[n(1)]
        revision: Revision,
    },
}

impl Answer {
    /// The revision at which the state was read.
    pub fn revision(&self) -> Revision {
        match self {
            Self::Cluster { revision, .. }
            | Self::Volumes { revision, .. }
            | Self::VolumePage { revision, .. }
            | Self::Volume { revision, .. }
            | Self::Ring { revision, .. }
            | Self::Peers { revision, .. }
            | Self::Sessions { revision, .. }
            | Self::Group { revision, .. }
            | Self::Tokens { revision, .. }
            | Self::Credentials { revision, .. }
            | Self::Ledger { revision, .. }
            | Self::Deleted { revision, .. }
            | Self::Incidents { revision, .. }
            | Self::Record { revision, .. }
            | Self::Records { revision, .. }
            | Self::Audit { revision, .. } => *revision,
        }
    }
}

/// All volumes at one revision.
#[derive(Debug)]
pub struct VolumeList {
    /// Includes the volumes in the trash.
    pub volumes: BTreeMap<VolumeId, Volume>,
    /// The highest volume ID that was ever assigned.
    pub last_id: u64,
    /// IDs that a former generation may have assigned. Nothing is known of these volumes.
    pub lost: Vec<RangeInclusive<u64>>,
    pub revision: Revision,
    /// The volumes in the trash, by the revision of their deletion.
    trash: BTreeSet<(Revision, VolumeId)>,
}

impl VolumeList {
    pub fn new(
        volumes: impl IntoIterator<Item = Volume>,
        last_id: u64,
        lost: Vec<RangeInclusive<u64>>,
        revision: Revision,
    ) -> Self {
        let volumes: BTreeMap<_, _> = volumes.into_iter().map(|it| (it.id, it)).collect();
        let trash = volumes.values().filter_map(Self::trash_key).collect();
        Self { volumes, last_id, lost, revision, trash }
    }

    fn trash_key(volume: &Volume) -> Option<(Revision, VolumeId)> {
        Some((volume.trashed?.revision, volume.id))
    }

    /// Adds a volume, or replaces it.
    pub(crate) fn insert(&mut self, volume: Volume) {
        let rebuilt_every = (self.volumes.len() as u64 / 16).next_power_of_two().max(1024);
        let id = volume.id;
        let key = Self::trash_key(&volume);
        match self.volumes.insert(id, volume) {
            Some(old) => _ = Self::trash_key(&old).map(|key| self.trash.remove(&key)),
            // Inserting ascending keys leaves B-tree nodes half empty, and volumes are large. Rebuilding fills the
            // nodes.
            None if id.get().is_multiple_of(rebuilt_every) => {
                self.volumes = std::mem::take(&mut self.volumes).into_iter().collect();
            }
            None => {}
        }
        self.trash.extend(key);
    }

    pub(crate) fn remove(&mut self, id: VolumeId) {
        if let Some(key) = self.volumes.remove(&id).as_ref().and_then(Self::trash_key) {
            self.trash.remove(&key);
        }
    }

    /// The volumes that can be used.
    pub fn into_live(self) -> impl Iterator<Item = Volume> {
        self.volumes.into_values().filter(|volume| volume.trashed.is_none())
    }

    /// The volumes in the trash, in the order of their deletion.
    pub fn trash(&self) -> impl DoubleEndedIterator<Item = &Volume> {
        self.trash.iter().filter_map(|(_, id)| self.volumes.get(id))
    }

    /// The snapshots that have clones outside of the trash.
    pub fn cloned(&self) -> BTreeSet<(VolumeId, SnapshotId)> {
        Volume::parents_of(self.volumes.values().filter(|it| it.trashed.is_none()))
    }

    /// Whether the volume was deleted for good. An outdated list never says so wrongly: IDs are not reused.
    pub fn is_deleted(&self, volume: VolumeId) -> bool {
        volume.get() <= self.last_id
            && !self.volumes.contains_key(&volume)
            && !self.lost.iter().any(|ids| ids.contains(&volume.get()))
    }

    /// How many IDs belong to deleted volumes.
    pub fn deleted(&self) -> u64 {
        let lost: u64 = self.lost.iter().map(|ids| ids.end() - ids.start() + 1).sum();
        self.last_id - lost - self.volumes.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::BlockSpec;

    use super::*;
    use crate::model::Trashed;

    #[test]
    fn the_trash_follows_deletions_undeletions_and_purges() {
        let id = |id| VolumeId::new(id).unwrap();
        let volume = |number, deleted: Option<u64>| Volume {
            trashed: deleted.map(|at| Trashed { at_ms: 0, revision: Revision(at), left_ms: 1 }),
            ..Volume::new(id(number), String::new(), 1, BlockSpec::default())
        };
        let trash = |all: &VolumeList| all.trash().map(|it| it.id.get()).collect::<Vec<_>>();
        let volumes = [volume(1, None), volume(2, Some(9)), volume(3, Some(8))];
        let mut all = VolumeList::new(volumes, 3, Vec::new(), Revision(9));
        assert_eq!(trash(&all), [3, 2]);
        all.insert(volume(1, Some(10)));
        all.insert(volume(3, None));
        assert_eq!(trash(&all), [2, 1]);
        all.insert(volume(3, Some(12)));
        all.remove(id(2));
        assert_eq!((trash(&all), all.trash.len()), (vec![1, 3], 2));
    }
}
