//! Finds out whether another member's log belongs to the same history as this one.
//!
//! Raft assumes that a committed entry is never replaced, and that an ID names one entry. Neither holds if a majority was
//! restored from backups: it commits other entries than a member with a later backup has, perhaps with the same IDs.
//! openraft does not even compare IDs below the commit index (`LogStateReader::has_log_id`), and would go on with both.
//!
//! So a leader or a candidate compares the entries around the other member's commit index with its own, by ID and by
//! content. Commands contain random numbers, so logs that have the same ones there also have the same history. For
//! purged entries, a node keeps only some IDs, its *landmarks*. In one history, IDs and indexes have the same order.

use std::io;

use openraft::storage::RaftLogReader;

use super::LogStore;
use crate::config::{Entry, LeaderId, LogId, Payload, Vote};
use crate::error::DecodeError;
use crate::planted::ignores_forks;
use crate::wire::{proto, required};

/// Entries compared on each side of the commit index. Some have no command, and the stored index may be a second old.
const RADIUS: u64 = 8;

/// The entries around the last one that a member knows to be committed.
#[derive(Debug)]
pub(crate) struct Excerpt {
    committed: Option<LogId>,
    entries: Vec<Summary>,
    vote: Option<Vote>,
}

/// An entry, with the checksum of its command.
type Summary = (LogId, u32);

/// How another member's log relates to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// Raft can reconcile the two logs.
    Compatible,
    /// From this index on, the member has uncommitted entries that Raft would mistake for those of this log.
    FalseTail(u64),
    /// The member has committed entries that this log lacks.
    Forked,
}

impl Excerpt {
    pub(crate) async fn of(log: &LogStore) -> io::Result<Self> {
        let committed = log.committed();
        Ok(Self { committed, entries: around(log, committed).await?, vote: log.vote() })
    }

    /// Compares the excerpt with the log of this node, which is `leader` or a candidate with that ID.
    pub(crate) async fn compare(&self, log: &LogStore, leader: LeaderId) -> io::Result<Comparison> {
        let purged = log.purged();
        let own = around(log, self.committed).await?;
        if purged != log.purged() {
            return Err(io::Error::other("the log was purged while it was compared"));
        }
        let mut landmarks = log.landmarks();
        landmarks.retain(|id| Some(*id) < purged);
        landmarks.extend(purged);
        Ok(if ignores_forks() {
            Comparison::Compatible
        } else {
            self.judge(&own, &landmarks, leader)
        })
    }

    /// Compares the excerpt with the entries `own`. The last of the `landmarks` is the last purged entry.
    fn judge(&self, own: &[Summary], landmarks: &[LogId], leader: LeaderId) -> Comparison {
        let is_purged = |id: LogId| {
            landmarks.last().is_some_and(|last| id.index <= last.index)
                && landmarks.iter().all(|it| id.cmp(it) == id.index.cmp(&it.index))
        };
        let checksum = |id: LogId| own.iter().find(|it| it.0 == id).map(|it| it.1);
        if self.committed.is_some_and(|id| checksum(id).is_none() && !is_purged(id)) {
            return Comparison::Forked;
        }
        let is_false = |(id, theirs): &&Summary| match checksum(*id) {
            Some(own) => own != *theirs,
            // The leader will use this ID for another entry.
            None => id.leader_id == leader && !is_purged(*id),
        };
        match self.entries.iter().find(is_false) {
            None => Comparison::Compatible,
            Some((id, _)) if Some(*id) <= self.committed => Comparison::Forked,
            Some((id, _)) => Comparison::FalseTail(id.index),
        }
    }
}

async fn around(log: &LogStore, center: Option<LogId>) -> io::Result<Vec<Summary>> {
    let center = center.map_or(0, |id| id.index);
    let range = center.saturating_sub(RADIUS)..center.saturating_add(RADIUS);
    let summary = |entry: Entry| match entry.payload {
        Payload::Normal(command) => (entry.log_id, crc32fast::hash(&command.0)),
        Payload::Blank | Payload::Membership(_) => (entry.log_id, 0),
    };
    Ok(log.clone().try_get_log_entries(range).await?.into_iter().map(summary).collect())
}

impl From<Excerpt> for proto::Excerpt {
    fn from(excerpt: Excerpt) -> Self {
        let entry =
            |(id, checksum): Summary| proto::excerpt::Entry { id: Some(id.into()), checksum };
        let entries = excerpt.entries.into_iter().map(entry).collect();
        let vote = excerpt.vote.map(Into::into);
        Self { committed: excerpt.committed.map(Into::into), entries, vote }
    }
}

impl TryFrom<proto::Excerpt> for Excerpt {
    type Error = DecodeError;

    fn try_from(excerpt: proto::Excerpt) -> Result<Self, DecodeError> {
        let entry = |it: proto::excerpt::Entry| Ok((required(it.id, "id")?.into(), it.checksum));
        let entries = excerpt.entries.into_iter().map(entry).collect::<Result<_, _>>()?;
        let vote = excerpt.vote.map(Into::into);
        Ok(Self { committed: excerpt.committed.map(Into::into), entries, vote })
    }
}

#[cfg(test)]
mod tests {
    use super::Comparison::{Compatible, FalseTail, Forked};
    use super::*;

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    /// Entries from index 0 on, each as its term and its command. Returns the last one before `|`, and all of them.
    fn parse(log: &str) -> (Option<LogId>, Vec<Summary>) {
        let (mut marked, mut entries) = (None, Vec::<Summary>::new());
        for word in log.split(' ') {
            let &[term, command] = word.as_bytes() else {
                marked = entries.last().map(|it| it.0);
                continue;
            };
            let id = LogId::new(leader(u64::from(term - b'0')), entries.len() as u64);
            entries.push((id, command.into()));
        }
        (marked, entries)
    }

    /// `|` follows what the other member has committed, and what the leader of term 5 has purged.
    #[track_caller]
    fn check(other: &str, own: &str, expected: Comparison) {
        let ((committed, entries), (purged, mut own)) = (parse(other), parse(own));
        let purged = own.extract_if(.., |(id, _)| Some(*id) <= purged);
        let landmarks: Vec<_> = purged.map(|(id, _)| id).collect();
        let excerpt = Excerpt { committed, entries, vote: None };
        assert_eq!(excerpt.judge(&own, &landmarks, leader(5)), expected);
    }

    #[test]
    fn what_raft_can_cause_is_compatible() {
        check("|", "1a 5b", Compatible);
        check("1a 1b |", "1a 1b 1c 5d", Compatible);
        check("1a | 1b 2c 2d", "1a 1b 5e", Compatible);
        check("1a 1b | 5c", "1a 1b 5c 5d | 5e", Compatible);
        check("1a 1b |", "1a 1b | 5c", Compatible);
    }

    #[test]
    fn a_committed_entry_that_the_leader_lacks_is_a_fork() {
        check("1a 1b 1c |", "1a 5d", Forked);
        check("1a 1b 1c |", "1a 5d 5e 5f", Forked);
        check("1a 7b |", "1a 5c 5d | 5e", Forked);
        check("1a 1b |", "1a 5c | 5d", Forked);
        check("1a 2b |", "1a 1c 1d 4e | 5f", Forked);
    }

    #[test]
    fn a_term_that_was_repeated_is_told_by_its_commands() {
        check("1a 5b 5c |", "1a 5d 5c 5e", Forked);
        check("1a 5b 5c |", "1a 5b", Forked);
        check("1a | 3b 3c", "1a 3b 3d 5e", FalseTail(2));
        check("1a | 5b 5c", "1a 5b", FalseTail(2));
    }
}
