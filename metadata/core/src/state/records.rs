//! Transactions on records, and queries of them.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use super::{Change, State};
use crate::model::{Answer, Record, RecordEdit, Refusal, Revision, Table, Transaction};

/// The records of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Rows {
    #[n(0)]
    changed: Revision,
    #[n(1)]
    records: BTreeMap<String, Record>,
}

impl State {
    pub(super) fn transact(&mut self, transaction: Transaction) -> Result<Change, Refusal> {
        for RecordEdit { table, key, former, .. } in &transaction.records {
            let found = self.tables.get(table).and_then(|rows| rows.records.get(key));
            if found.map(|(revision, _)| *revision) != *former {
                return Err(Refusal::Conflict);
            }
        }
        let events = self.edit_volumes(transaction.volumes)?;
        let revision = self.next_revision();
        for RecordEdit { table, key, value, .. } in transaction.records {
            // The admin who removes a receiver cannot read its secret, and so does not know the revision of that.
            if table == Table::Receivers
                && value.is_none()
                && let Some(secrets) = self.tables.get_mut(&Table::Secrets)
            {
                secrets.records.remove(&format!("{}{key}", Table::RECEIVER_SECRET));
            }
            let rows = self.tables.entry(table).or_default();
            rows.changed = revision;
            match value {
                Some(value) => rows.records.insert(key, (revision, value)),
                None => rows.records.remove(&key),
            };
        }
        Change::done(events)
    }

    pub(super) fn one_record(&self, table: Table, key: &str) -> Answer {
        let record = self.tables.get(&table).and_then(|rows| rows.records.get(key)).cloned();
        Answer::Record { record, revision: self.revision }
    }

    pub(super) fn records_about(&self, table: Table, volume: VolumeId) -> Answer {
        let all = self.tables.get(&table).into_iter().flat_map(|rows| &rows.records);
        let found = all.filter(|(_, (_, value))| {
            let volumes = table.volumes_of(value);
            volumes.is_empty() || volumes.contains(&volume)
        });
        let records = found.map(|(key, record)| (key.clone(), record.clone())).collect();
        Answer::Records { records: Some(records), revision: self.revision }
    }

    pub(super) fn records(&self, table: Table, known: Revision) -> Answer {
        let rows = self.tables.get(&table).filter(|rows| rows.changed > known);
        Answer::Records { records: rows.map(|rows| rows.records.clone()), revision: self.revision }
    }
}
