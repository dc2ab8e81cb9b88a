//! Reads and changes the records of the metadata, by their types.

use std::collections::BTreeMap;
use std::sync::Arc;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;
use torus_metadata_core::{
    Command, MetadataService, Queries, Record, RecordEdit, Revision, Table, Transaction, VolumeEdit,
};

use crate::error::Result;
use crate::{Error, Job, Mirror, Plan, Secret, Series, StoreSettings};

/// Attempts of a change while others change the same records.
const RACES: usize = 32;

/// The type of the values of a table.
pub trait Value: Encode<()> + for<'b> Decode<'b, ()> {
    const TABLE: Table;
}

macro_rules! values {
    ($($type:ty: $table:ident),*) => {$(
        impl Value for $type {
            const TABLE: Table = Table::$table;
        }
    )*};
}

values!(StoreSettings: Stores, Secret: Secrets, Plan: Plans, Series: Series, Job: Jobs, Mirror: Mirrors);

/// A record as it was read. Its edits fail if it has changed since.
#[derive(Clone, Debug)]
pub struct Row<T> {
    pub key: String,
    pub revision: Revision,
    pub value: T,
}

impl<T: Value> Row<T> {
    pub fn save(&self) -> RecordEdit {
        RecordEdit { former: Some(self.revision), ..insert(&self.key, &self.value) }
    }

    pub fn delete(&self) -> RecordEdit {
        RecordEdit { value: None, ..self.save() }
    }
}

/// The edit that adds a record.
pub fn insert<T: Value>(key: &str, value: &T) -> RecordEdit {
    RecordEdit {
        table: T::TABLE,
        key: key.to_owned(),
        former: None,
        value: Some(encode(value).into()),
    }
}

#[expect(clippy::expect_used, reason = "a vector takes everything")]
pub(crate) fn encode(value: &impl Encode<()>) -> Vec<u8> {
    minicbor::to_vec(value).expect("encoding cannot fail")
}

pub(crate) fn decode<T: for<'b> Decode<'b, ()>>(name: &str, bytes: &[u8]) -> Result<T> {
    minicbor::decode(bytes).map_err(|_| Error::Format { name: name.to_owned() })
}

fn rows<T: Value>(records: BTreeMap<String, Record>) -> Result<BTreeMap<String, Row<T>>> {
    let rows = records.into_iter().map(|(key, (revision, bytes))| {
        Ok((key.clone(), Row { value: decode(&key, &bytes)?, key, revision }))
    });
    rows.collect()
}

/// Repeats `change` while it fails because others were faster.
pub(crate) async fn retry_on_conflict<T>(mut change: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut races = 0;
    loop {
        match change().await {
            Err(error) if error.is_conflict() && races < RACES => races += 1,
            result => return result,
        }
    }
}

/// The records of a cluster.
#[derive(Clone)]
pub struct Tables(pub Arc<dyn MetadataService>);

impl Tables {
    pub async fn get<T: Value>(&self, key: &str) -> Result<Option<Row<T>>> {
        let Some((revision, bytes)) = self.0.record(T::TABLE, key).await? else { return Ok(None) };
        Ok(Some(Row { key: key.to_owned(), revision, value: decode(key, &bytes)? }))
    }

    pub async fn all<T: Value>(&self) -> Result<Vec<Row<T>>> {
        let mut known = Default::default();
        self.refresh(&mut known).await?;
        Ok(known.1.into_values().collect())
    }

    /// Like [`all`](Self::all). With a volume, it may leave out the records that are about others only.
    pub async fn about<T: Value>(&self, volume: Option<VolumeId>) -> Result<Vec<Row<T>>> {
        let Some(volume) = volume else { return self.all().await };
        Ok(rows(self.0.records_about(T::TABLE, volume).await?)?.into_values().collect())
    }

    /// Reads a table again if it has changed.
    pub async fn refresh<T: Value>(
        &self,
        known: &mut (Revision, BTreeMap<String, Row<T>>),
    ) -> Result<()> {
        if let Some((read_at, records)) = self.0.records(T::TABLE, known.0).await? {
            *known = (read_at, rows(records)?);
        }
        Ok(())
    }

    pub async fn commit(&self, records: Vec<RecordEdit>) -> Result<Revision> {
        self.commit_with(records, Vec::new()).await
    }

    pub(crate) async fn commit_with(
        &self,
        records: Vec<RecordEdit>,
        volumes: Vec<(VolumeId, VolumeEdit)>,
    ) -> Result<Revision> {
        Ok(self.0.execute(Command::Transact(Transaction { records, volumes })).await?.revision)
    }

    /// Changes a record, if it exists. One that stays the same is not written.
    pub async fn update<T: Value>(&self, key: &str, change: impl Fn(&mut T)) -> Result<()> {
        retry_on_conflict(async || {
            let Some(mut row) = self.get(key).await? else { return Ok(()) };
            let before = encode(&row.value);
            change(&mut row.value);
            if encode(&row.value) == before {
                return Ok(());
            }
            self.commit(vec![row.save()]).await.map(drop)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Work;

    #[test]
    fn the_metadata_finds_the_volumes_of_records() {
        fn volumes_of<T: Value>(value: &T) -> Vec<VolumeId> {
            T::TABLE.volumes_of(&encode(value))
        }
        let ids = Vec::from_iter([7, 300].map(|id| VolumeId::new(id).unwrap()));
        assert_eq!(volumes_of(&Plan::new(ids.clone(), "daily:7".parse().unwrap(), None)), ids);
        assert_eq!(volumes_of(&Job::new(Work::Snapshots, ids.clone(), None)), ids);
        assert_eq!(volumes_of(&Series::new("s3", ids[0], Default::default())), ids[..1]);
    }
}
