//! What a watcher has seen, and what the next update changes in it. Pure.
//!
//! The head and the lock are parts of a volume, but are shown as things of their own.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;
use torus_blockstore::VolumeId;
use torus_client::clock::span;
use torus_client::metadata::Daemon;
use torus_client::records;
use torus_client::records::to_json;
use torus_client::size::Bytes;
use torus_client::text::count;
use torus_metadata::{Answer, Error, Event, EventKind, Peer, Revision, Session, Volume, WatchItem};

use crate::ctl::arguments::WatchKind as Kind;

/// The events that report changes of this kind.
pub(super) fn events(kind: Kind) -> EventKind {
    match kind {
        Kind::Cluster => EventKind::Cluster,
        Kind::Ring => EventKind::Ring,
        Kind::Peers => EventKind::Peer,
        Kind::Volumes | Kind::Heads | Kind::Locks => EventKind::Volume,
        Kind::Sessions => EventKind::Session,
        Kind::Members => EventKind::Member,
    }
}

fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Cluster => "cluster",
        Kind::Ring => "ring",
        Kind::Peers => "peer",
        Kind::Volumes => "volume",
        Kind::Heads => "head",
        Kind::Locks => "lock",
        Kind::Sessions => "session",
        Kind::Members => "members",
    }
}

#[derive(Debug)]
pub(super) struct Line {
    /// `None`: only programs need it.
    pub(super) text: Option<String>,
    pub(super) json: Value,
}

/// A line about the watch itself.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Note {
    Progress(u64),
    Compacted(u64),
    Interrupted(String),
}

/// A line about a thing.
#[derive(Serialize)]
struct Change {
    revision: u64,
    action: &'static str,
    kind: &'static str,
    /// Under the name of its kind.
    #[serde(flatten)]
    thing: BTreeMap<&'static str, Value>,
}

#[derive(Serialize)]
struct LockRecord<'a> {
    name: &'a str,
    owner: &'a str,
    session: u64,
    epoch: u64,
}

/// A thing and its ID among those of its kind.
type Key = (Kind, String);

/// The description of a thing.
#[derive(Clone, Debug, PartialEq)]
struct Item {
    text: String,
    json: Value,
}

pub(super) struct View {
    /// Empty: all.
    kinds: Vec<Kind>,
    known: BTreeMap<Key, Item>,
    /// Whether everything was listed. Otherwise a thing that is not known may be an old one.
    is_complete: bool,
    /// Volumes in the trash. They are gone already, so their purge is no news.
    trash: BTreeSet<VolumeId>,
}

impl View {
    pub(super) fn new(kinds: &[Kind]) -> Self {
        Self {
            kinds: kinds.to_vec(),
            known: BTreeMap::new(),
            is_complete: false,
            trash: BTreeSet::new(),
        }
    }

    /// Takes the next update; returns the lines to print.
    pub(super) fn take(&mut self, update: Result<WatchItem, Error>) -> Vec<Line> {
        let note = |text, note: Note| vec![Line { text, json: to_json(note) }];
        match update {
            Ok(WatchItem::Listed(answer)) => {
                self.is_complete = true;
                let at = answer.revision();
                if let Answer::Volumes { trash, .. } = &answer {
                    self.trash = trash.iter().map(|volume| volume.id).collect();
                }
                let items = listed(answer).into_iter().flat_map(things);
                items.filter_map(|(key, item)| self.update(at, key, item, true)).collect()
            }
            Ok(WatchItem::Events { revision, mut events }) => {
                events.retain(|event| self.is_news(event));
                let items = events.into_iter().flat_map(things);
                items.filter_map(|(key, item)| self.update(revision, key, item, false)).collect()
            }
            Ok(WatchItem::Progress(revision)) => note(None, Note::Progress(revision.0)),
            Err(Error::Compacted { compacted: revision }) => {
                self.known.clear();
                let text = format!(
                    "compacted: changes up to revision {revision} are no longer kept; everything that \
                     exists follows"
                );
                note(Some(text), Note::Compacted(revision.0))
            }
            Err(error) => note(None, Note::Interrupted(error.to_string())),
        }
    }

    fn is_news(&mut self, event: &Event) -> bool {
        match event {
            Event::VolumeChanged(volume) if volume.trashed.is_some() => {
                self.trash.insert(volume.id)
            }
            Event::VolumeChanged(volume) => {
                self.trash.remove(&volume.id);
                true
            }
            Event::VolumeDeleted(id) => !self.trash.remove(id),
            _ => true,
        }
    }

    /// Takes a thing as it is now; `None` if it no longer exists.
    fn update(
        &mut self,
        at: Revision,
        key: Key,
        item: Option<Item>,
        is_list: bool,
    ) -> Option<Line> {
        let (kind, id) = key.clone();
        let former = match &item {
            Some(item) => self.known.insert(key, item.clone()),
            None => self.known.remove(&key),
        };
        // These change with their volume, and are never new.
        let is_part = matches!(kind, Kind::Heads | Kind::Locks);
        // Sessions never change.
        let is_new = kind == Kind::Sessions || self.is_complete && !is_part;
        let (action, item) = match (former, item) {
            (_, Some(item)) if is_list => ("is", item),
            (None, Some(item)) if is_new => ("new", item),
            (None, Some(item)) => ("changed", item),
            (Some(former), Some(item)) if former == item => return None,
            (Some(former), Some(mut item)) => {
                let changed = changed_fields(&former.json, &item.json);
                if is_part && changed == ["name"] {
                    return None;
                }
                if kind == Kind::Volumes {
                    item.text += &format!(": {}", changed.join(", "));
                    item.json["changed"] = changed.into();
                }
                ("changed", item)
            }
            (Some(former), None) => ("gone", former),
            (None, None) if is_part => return None,
            (None, None) => {
                ("gone", Item { json: Value::from_iter([("id", id.clone())]), text: id })
            }
        };
        if !self.kinds.is_empty() && !self.kinds.contains(&kind) {
            return None;
        }
        let name = name(kind);
        let text = format!("{:>8}  {action:<7}  {name:<7}  {}", at.0, item.text);
        let json = to_json(Change {
            revision: at.0,
            action,
            kind: name,
            thing: BTreeMap::from([(name, item.json)]),
        });
        Some(Line { text: Some(text), json })
    }
}

/// The names of the fields that differ.
fn changed_fields(before: &Value, after: &Value) -> Vec<String> {
    let fields = after.as_object().into_iter().flatten();
    fields.filter(|(name, value)| before[name] != **value).map(|(name, _)| name.clone()).collect()
}

/// A list as events that create its items.
fn listed(answer: Answer) -> Vec<Event> {
    match answer {
        Answer::Cluster { global, healing, .. } => {
            let global = global.into_iter().map(Event::Initialised);
            global.chain([Event::HealingChanged(healing)]).collect()
        }
        Answer::Ring { ring, .. } => ring.into_iter().map(Event::RingChanged).collect(),
        Answer::Peers { peers, .. } => peers.into_iter().map(Event::PeerChanged).collect(),
        Answer::Volumes { volumes, .. } => volumes.into_iter().map(Event::VolumeChanged).collect(),
        Answer::Volume { volume, .. } => volume.into_iter().map(Event::VolumeChanged).collect(),
        Answer::Sessions { sessions, .. } => {
            sessions.into_iter().map(Event::SessionOpened).collect()
        }
        Answer::Group { group, .. } => vec![Event::GroupChanged(group)],
        // They cannot be watched.
        Answer::Tokens { .. }
        | Answer::VolumePage { .. }
        | Answer::Credentials { .. }
        | Answer::Ledger { .. }
        | Answer::Deleted { .. }
        | Answer::Audit { .. }
        | Answer::Incidents { .. }
        | Answer::Record { .. }
        | Answer::Records { .. } => Vec::new(),
    }
}

/// The things that an event changes.
fn things(event: Event) -> Vec<(Key, Option<Item>)> {
    let one = |kind, id: String, text, json| vec![((kind, id), Some(Item { text, json }))];
    match event {
        Event::Initialised(global) => {
            let (cluster, size) = (global.cluster, Bytes(global.block_size.into()));
            let text = format!("{cluster}, blocks of {size}, {}", global.block_spec);
            one(Kind::Cluster, String::new(), text, to_json(records::cluster(&global)))
        }
        Event::HealingChanged(healing) => {
            let after = healing.after_ms.map_or("off".to_owned(), span);
            let state = if healing.is_in_maintenance { "on" } else { "off" };
            let text = format!("heal-after {after}, maintenance {state}");
            one(Kind::Cluster, "settings".to_owned(), text, to_json(records::healing(&healing)))
        }
        Event::RingChanged(ring) => {
            let (copies, peers) = (ring.replication, count(ring.members.len(), "peer"));
            let text =
                format!("version {}, {}, replication {copies}, {peers}", ring.version, ring.kind);
            one(Kind::Ring, String::new(), text, to_json(records::ring(&ring)))
        }
        Event::GroupChanged(group) => {
            let record = records::group(&group);
            let members = record
                .members
                .iter()
                .map(|it| format!("{} at {} ({})", it.id, it.address, it.role));
            let members = members.collect::<Vec<_>>().join(", ");
            let change = if group.joint { "; a change is in progress" } else { "" };
            let text = format!("{members}{change}");
            one(Kind::Members, String::new(), text, to_json(record))
        }
        Event::PeerChanged(peer) => {
            one(Kind::Peers, peer.id.to_string(), peer_text(&peer), to_json(records::peer(&peer)))
        }
        Event::PeerRemoved(id) => vec![((Kind::Peers, id.to_string()), None)],
        Event::SessionOpened(session) => {
            let Session { id, owner, ttl_ms, .. } = &session;
            let text = format!("{id}: {owner}, {ttl_ms} ms");
            one(Kind::Sessions, id.to_string(), text, to_json(records::session(&session)))
        }
        Event::SessionEnded(id) => vec![((Kind::Sessions, id.to_string()), None)],
        Event::VolumeChanged(Volume { id, trashed: Some(_), .. }) => {
            things(Event::VolumeDeleted(id))
        }
        Event::VolumeChanged(volume) => parts(&volume),
        Event::VolumeDeleted(id) => vec![((Kind::Volumes, id.to_string()), None)],
    }
}

fn peer_text(peer: &Peer) -> String {
    let zone = if peer.zone.is_empty() { String::new() } else { format!(", zone {}", peer.zone) };
    format!("{}{zone}, {}", Daemon::from(peer), peer.presence)
}

/// A volume, its head and its lock.
fn parts(volume: &Volume) -> Vec<(Key, Option<Item>)> {
    let (id, name) = (volume.id.to_string(), &volume.name);
    let mut json = to_json(records::volume(volume, &[]));
    if let Some(fields) = json.as_object_mut() {
        fields.retain(|field, _| !["epoch", "head", "in_use_by", "shared_by"].contains(&&**field));
    }
    let text = format!("{name}, {}", Bytes(volume.size));
    let head = volume.head.as_ref().map(|head| {
        let blocks = count(head.blocks, "block");
        let text = format!("{name}: INode {}, {blocks} (epoch {})", head.inode.0, head.epoch);
        let mut json = to_json(records::head(head));
        json["name"] = (**name).into();
        Item { text, json }
    });
    let lock = volume.lock.as_ref().map(|lock| {
        let text =
            format!("{name}: by {} (session {}, epoch {})", lock.owner, lock.session, lock.epoch);
        let json = to_json(LockRecord {
            name,
            owner: &lock.owner,
            session: lock.session.0,
            epoch: lock.epoch.0,
        });
        Item { text, json }
    });
    vec![
        ((Kind::Volumes, id.clone()), Some(Item { text, json })),
        ((Kind::Heads, id.clone()), head),
        ((Kind::Locks, id), lock),
    ]
}

#[cfg(test)]
mod tests;
