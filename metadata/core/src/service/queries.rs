//! The queries of the service as methods, each with its own type of result.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use torus_blockstore::VolumeId;

use crate::model::{
    Answer, AuditEntry, FeatureLevel, GlobalMetadata, Group, Healing, Incident, IssuedCredentials,
    Ledger, Peer, Query, Record, Revision, Ring, RingVersion, Table, Token, Volume, VolumeDefaults,
    VolumeList,
};
use crate::service::MetadataService;
use crate::service::error::Error;

const OTHER_ANSWER: Error = Error::Protocol { what: "the answer is for another query" };

/// Makes a method of each line: the query that it sends, and what it takes from the answer.
macro_rules! queries {
    ($($(#[$doc:meta])* fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty =
        $query:expr, $answer:pat => $value:expr;)*) => {$(
        $(#[$doc])*
        fn $name(&self $(, $argument: $type)*) -> BoxFuture<'_, Result<$result, Error>> {
            let result = |answer| match answer? {
                $answer => Ok($value),
                _ => Err(OTHER_ANSWER),
            };
            self.query($query).map(result).boxed()
        }
    )*};
}

/// The queries of every [`MetadataService`].
pub trait Queries: MetadataService {
    queries! {
        /// `None` before `init`.
        fn settings() -> Option<(GlobalMetadata, Healing)> =
            Query::Cluster, Answer::Cluster { global, healing, .. } => global.zip(Some(healing));
        fn all_settings() -> Option<(GlobalMetadata, Healing, VolumeDefaults)> =
            Query::Cluster, Answer::Cluster { global, healing, defaults, .. } =>
                global.map(|global| (global, healing, defaults));
        /// The ID and the name of the cluster. `None` before `init`.
        fn cluster_name() -> Option<(uuid::Uuid, Option<String>)> =
            Query::Cluster, Answer::Cluster { global, name, .. } =>
                global.map(|global| (global.cluster, name));
        fn volume_defaults() -> VolumeDefaults =
            Query::Cluster, Answer::Cluster { defaults, .. } => defaults;
        fn level() -> FeatureLevel = Query::Cluster, Answer::Cluster { level, .. } => level;
        /// The highest volume ID that was ever assigned.
        fn last_volume_id() -> u64 = Query::Cluster, Answer::Cluster { last_volume_id, .. } => last_volume_id;
        fn volumes() -> VolumeList =
            Query::Volumes, Answer::Volumes { volumes, last_volume_id, lost, revision, trash } =>
            VolumeList::new(volumes.into_iter().chain(trash), last_volume_id, lost, revision);
        /// Those of `volumes` that were deleted for good, even if the user could not see them. Needs level 11.
        fn deleted(volumes: Vec<VolumeId>) -> Vec<VolumeId> =
            Query::Deleted(volumes), Answer::Deleted { volumes, .. } => volumes;
        /// A page of the volumes, and where the next one begins. It may be empty for a client.
        fn volumes_from(first: VolumeId) -> (Vec<Volume>, Option<VolumeId>) =
            Query::VolumesFrom(first), Answer::VolumePage { volumes, next, .. } => (volumes, next);
        fn volume_by_name(name: &str) -> Option<Volume> =
            Query::VolumeByName(name.to_owned()), Answer::Volume { volume, .. } => volume;
        /// With the revision at which it was read.
        fn volume_by_id(id: VolumeId) -> Option<(Revision, Volume)> =
            Query::VolumeById(id), Answer::Volume { volume, revision } => Some(revision).zip(volume);
        /// The current ring, or a version that an open window still refers to.
        fn ring(version: Option<RingVersion>) -> Option<Ring> =
            Query::Ring(version), Answer::Ring { ring, .. } => ring;
        fn peers() -> Vec<Peer> = Query::Peers, Answer::Peers { peers, .. } => peers;
        fn group() -> Group = Query::Group, Answer::Group { group, .. } => group;
        fn tokens() -> Vec<Token> = Query::Tokens, Answer::Tokens { tokens, .. } => tokens;
        fn credentials() -> Vec<IssuedCredentials> =
            Query::Credentials, Answer::Credentials { credentials, .. } => credentials;
        /// With the number of those that are unconfirmed.
        fn credentials_to_confirm() -> (Vec<IssuedCredentials>, usize) =
            Query::Credentials, Answer::Credentials { credentials, unconfirmed, .. } => (credentials, unconfirmed);
        /// With the generation. Needs level 11.
        fn ledger() -> (Ledger, u64) = Query::Ledger, Answer::Ledger { ledger, generation, .. } => (ledger, generation);
        /// A page of the audit trail, by default the last one, and the number of the entry before it.
        fn audit(after: Option<u64>) -> (u64, Vec<AuditEntry>) =
            after.map_or(Query::Audit, Query::AuditAfter), Answer::Audit { entries, after, .. } => (after, entries);
        fn record(table: Table, key: &str) -> Option<Record> =
            Query::Record(table, key.to_owned()), Answer::Record { record, .. } => record;
        /// `None` if none has changed after `known`.
        fn records(table: Table, known: Revision) -> Option<(Revision, BTreeMap<String, Record>)> =
            Query::Records(table, known), Answer::Records { records, revision } => Some(revision).zip(records);
        fn incidents(after: u64) -> Vec<(u64, Incident)> = Query::IncidentsAfter(after),
            Answer::Incidents { incidents, .. } => incidents;
    }

    /// The volumes outside of the trash, in the order of their IDs.
    fn live_volumes(&self) -> BoxFuture<'_, Result<Vec<Volume>, Error>> {
        some_volumes(self, Query::LiveVolumes).map_ok(|(live, _)| live).boxed()
    }

    /// The same, but it may leave out those that are neither this volume, nor its ancestors, nor its descendants.
    fn family(&self, id: VolumeId) -> BoxFuture<'_, Result<Vec<Volume>, Error>> {
        some_volumes(self, Query::Family(id)).map_ok(|(live, _)| live).boxed()
    }

    /// Those of these volumes that exist, also in the trash. It may include others.
    fn volumes_by_id(
        &self,
        ids: BTreeSet<VolumeId>,
    ) -> BoxFuture<'_, Result<BTreeMap<VolumeId, Volume>, Error>> {
        let by_id = |(live, trash): (Vec<Volume>, Vec<Volume>)| {
            live.into_iter().chain(trash).map(|it| (it.id, it)).collect()
        };
        some_volumes(self, Query::VolumesById(ids)).map_ok(by_id).boxed()
    }

    /// The records of a table. It may leave out those that are about other volumes only.
    fn records_about(
        &self,
        table: Table,
        volume: VolumeId,
    ) -> BoxFuture<'_, Result<BTreeMap<String, Record>, Error>> {
        let all = Query::Records(table, Revision::default());
        let result = |answer| match answer? {
            Answer::Records { records, .. } => Ok(records.unwrap_or_default()),
            _ => Err(OTHER_ANSWER),
        };
        some_or_all(self, Query::RecordsAbout(table, volume), all).map(result).boxed()
    }
}

/// Returns the volumes outside of the trash, and those in it.
async fn some_volumes(
    service: &(impl MetadataService + ?Sized),
    query: Query,
) -> Result<(Vec<Volume>, Vec<Volume>), Error> {
    match some_or_all(service, query, Query::Volumes).await? {
        Answer::Volumes { volumes, trash, .. } => Ok((volumes, trash)),
        _ => Err(OTHER_ANSWER),
    }
}

/// An older member does not understand the query for `some`, and is asked for `all`.
async fn some_or_all(
    service: &(impl MetadataService + ?Sized),
    some: Query,
    all: Query,
) -> Result<Answer, Error> {
    match service.query(some).await {
        Err(Error::Protocol { .. }) => service.query(all).await,
        answer => answer,
    }
}

impl<T: MetadataService + ?Sized> Queries for T {}
