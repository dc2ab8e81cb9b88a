//! Parses and runs scripts, and formats the results.

use std::fmt::Write as _;

use expect_test::Expect;
use torus_blockstore::{BlockIndex, Epoch, INodeIndex, VolumeId};

use crate::fixtures;
use crate::model::{
    Command, Event, Head, Healing, LogPosition, Outcome, Parent, Presence, Provision, RingVersion,
    SessionId, Snapshot, SnapshotId, Task, Volume, VolumeSetting, Window, WriterAnswer, WriterId,
    WriterRequest, WriterRequestId,
};
use crate::state::State;

/// Runs `script` on an initialised state and compares the responses.
#[track_caller]
pub(super) fn check(script: &str, expected: Expect) {
    let mut state = State::default();
    state.apply(fixtures::init()).0.unwrap();
    check_on(state, script, expected);
}

#[track_caller]
pub(super) fn check_on(mut state: State, script: &str, expected: Expect) {
    let mut out = String::new();
    for line in script.trim().lines() {
        let line = line.trim();
        match line.split_once(' ') {
            Some(("show", id)) => {
                let volume = &state.volumes[&VolumeId::new(number(id)).unwrap()];
                writeln!(out, "{line}: {}", show(volume)).unwrap();
            }
            Some(("all", id)) => {
                let volume = &state.volumes[&VolumeId::new(number(id)).unwrap()];
                writeln!(out, "{line}: {}", all(volume)).unwrap();
            }
            Some(("rings", _)) => {
                let kept: Vec<_> = state.rings.keys().map(|version| version.0).collect();
                writeln!(out, "rings: {kept:?}").unwrap();
            }
            _ => {
                let before = state.clone();
                let (response, events) = state.apply(parse(&with_id(&state, line)));
                let events: Vec<_> = events.iter().map(name).collect();
                match response {
                    Ok(applied) => {
                        let outcome = outcome(applied.outcome);
                        writeln!(out, "{line}: r{} {outcome}{}", applied.revision, events.concat())
                    }
                    Err(refusal) => {
                        assert_eq!(
                            state, before,
                            "a rejected command must not change anything: {line}"
                        );
                        writeln!(out, "{line}: {refusal}")
                    }
                }
                .unwrap();
            }
        }
    }
    expected.assert_eq(&out);
}

fn number<N: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> N {
    text.parse().unwrap()
}

/// Scripts delete volumes by name. No script has a volume 99.
fn with_id(state: &State, line: &str) -> String {
    match line.split_once(' ') {
        Some((word @ ("delete" | "delete!"), name)) => {
            format!("{word} {}", state.names.get(name).map_or(99, |id| id.get()))
        }
        _ => line.to_owned(),
    }
}

#[expect(clippy::too_many_lines, reason = "a table of the commands")]
pub(super) fn parse(line: &str) -> Command {
    let words: Vec<&str> = line.split(' ').collect();
    let at = |index: usize| number::<u64>(words[index]);
    let volume = || VolumeId::new(at(1)).unwrap();
    let epoch = |index| Epoch(at(index));
    let position = |index| LogPosition {
        inode: INodeIndex(at(index)),
        block: BlockIndex(at(index + 1)),
        offset: number(words[index + 2]),
    };
    let snapshot = |index| SnapshotId(at(index));
    let request = |index: usize| words.get(index).map(|word| WriterRequestId(number(word)));
    match words[0] {
        "init" => fixtures::init(),
        "node" => Command::AllocateNode { peer: fixtures::peer_id(at(1).into()) },
        "register" => Command::RegisterPeer(fixtures::peer(at(1).into())),
        "remove" => Command::RemovePeer(fixtures::peer_id(at(1).into())),
        "give-up" => Command::GiveUpPeer(fixtures::peer_id(at(1).into())),
        "ring" => {
            let peers: Vec<u128> = words[2..].iter().map(|word| number(word)).collect();
            Command::SetRing(fixtures::ring(at(1), &peers))
        }
        "create" => {
            Command::CreateVolume { name: words[1].to_owned(), size: at(2), spec: None, key: None }
        }
        word @ ("delete" | "delete!" | "delete#") => {
            Command::DeleteVolume { volume: volume(), force: word == "delete!" }
        }
        "trash" => Command::TrashVolume { volume: volume(), force: true, now_ms: 7 },
        "undelete" => Command::UndeleteVolume { volume: volume(), name: words[2].to_owned() },
        // retire VOLUME [KEPT-SNAPSHOT…]
        "retire" => {
            let kept = (2..words.len()).map(snapshot).collect();
            Command::RetireVolume { volume: volume(), kept, now_ms: 7 }
        }
        "retire@" => Command::RetireSnapshot { volume: volume(), snapshot: snapshot(2) },
        // provision VOLUME SNAPSHOT NAME SIZE LABEL
        "provision" => Command::Provision(Box::new(Provision {
            name: words[3].to_owned(),
            size: at(4),
            spec: None,
            source: Some((volume(), snapshot(2))),
            settings: vec![VolumeSetting::Label(words[5].to_owned(), "x".to_owned())],
            tenancy: None,
            as_of: None,
            key: None,
        })),
        "evict" => Command::EvictWriter { volume: volume(), epoch: epoch(2) },
        "want" => Command::WantLock(volume()),
        "purge" => Command::PurgeVolume(volume()),
        // age HOURS
        "age" => Command::AgeTrash { elapsed_ms: at(1) * 3_600_000 },
        word @ ("protect" | "unprotect") => Command::ProtectSnapshot {
            volume: volume(),
            snapshot: snapshot(2),
            is_protected: word == "protect",
        },
        "rename" => Command::RenameVolume { name: words[1].to_owned(), to: words[2].to_owned() },
        "clone" => {
            let name = words[3].to_owned();
            Command::CloneVolume { volume: volume(), snapshot: snapshot(2), name }
        }
        // grow VOLUME SIZE [ASK], resize VOLUME EPOCH SIZE [ASK]
        "grow" => Command::ResizeVolume {
            volume: volume(),
            epoch: None,
            size: at(2),
            request: request(3),
        },
        "resize" => {
            let epoch = Some(epoch(2));
            Command::ResizeVolume { volume: volume(), epoch, size: at(3), request: request(4) }
        }
        word @ ("drop" | "drop!") => {
            let force = word == "drop!";
            Command::DeleteSnapshot { volume: volume(), snapshot: snapshot(2), force }
        }
        "pin" => {
            let session = SessionId(at(3));
            Command::PinSnapshot { volume: volume(), snapshot: snapshot(2), session }
        }
        // ask VOLUME[,VOLUME…] TASK
        "ask" => {
            let volumes = words[1].split(',').map(|id| VolumeId::new(number(id)).unwrap());
            Command::AskWriters { volumes: volumes.collect(), task: task(&words[2..]) }
        }
        "withdraw" => Command::WithdrawRequest { request: WriterRequestId(at(1)) },
        // attend PEER TTL
        "attend" => Command::OpenPeerSession {
            peer: fixtures::peer_id(at(1).into()),
            ttl_ms: number(words[2]),
        },
        // stamp SESSION STAMP
        "stamp" => Command::RecordStamp(SessionId(at(1)), at(2)),
        "count" => Command::CountAbsence { elapsed_ms: at(1), unknown_too: false },
        // heal MILLISECONDS|off [maintenance]
        "heal" => Command::SetHealing(Healing {
            balance: None,
            after_ms: (words[1] != "off").then(|| at(1)),
            is_in_maintenance: words.len() > 2,
            rebuild_rate: None,
            rebuild_rate_min: None,
            slow_peers: None,
            reserve_lent_until_ms: None,
        }),
        "open" => Command::OpenSession {
            owner: words[1].to_owned(),
            ttl_ms: number(words[2]),
            origin: None,
        },
        "close" => Command::CloseSession(SessionId(at(1))),
        "expire" => Command::ExpireSessions((1..words.len()).map(|i| SessionId(at(i))).collect()),
        // lock VOLUME SESSION [WRITER FORMER-EPOCH]
        "lock" => {
            let session = SessionId(at(2));
            let writer = words.get(3).map(|id| WriterId(number(id)));
            let former = words.get(4).map(|epoch| Epoch(number(epoch)));
            Command::LockVolume { volume: volume(), session, writer, former }
        }
        "relock" => {
            let session = SessionId(at(2));
            Command::RelockVolume { volume: volume(), session, epoch: epoch(3) }
        }
        // unlock VOLUME EPOCH [SNAPSHOTS]
        "unlock" => {
            let swept_snapshots = words.get(3).map(|count| number(count));
            Command::UnlockVolume { volume: volume(), epoch: epoch(2), swept_snapshots }
        }
        "reserve" => Command::ReserveINodes { volume: volume(), epoch: epoch(2), count: at(3) },
        // window VOLUME EPOCH INODE RING FIRST COUNT [after INODE BLOCK OFFSET]
        "window" => {
            let window = Window {
                layout: None,
                epoch: epoch(2),
                inode: INodeIndex(at(3)),
                ring: RingVersion(at(4)),
                excluded: [].into(),
                first: BlockIndex(at(5)),
                count: at(6),
                after: (words.len() > 7).then(|| position(8)),
            };
            Command::CommitWindow { volume: volume(), window }
        }
        // head VOLUME EPOCH INODE INODE BLOCK OFFSET
        "head" => {
            let inode = INodeIndex(at(3));
            let volume = volume();
            let head = Head {
                volume,
                inode,
                blocks: 1,
                epoch: epoch(2),
                position: position(4),
                used_bytes: 0,
                adopted: None,
                clock: None,
            };
            Command::CommitHead { volume, head }
        }
        // head-of VOLUME EPOCH OWNER INODE BLOCKS INODE BLOCK OFFSET
        "head-of" => {
            let owner = VolumeId::new(at(3)).unwrap();
            let (inode, blocks, position) = (INodeIndex(at(4)), at(5), position(6));
            let head = Head {
                volume: owner,
                inode,
                blocks,
                epoch: epoch(2),
                position,
                used_bytes: 0,
                adopted: None,
                clock: None,
            };
            Command::CommitHead { volume: volume(), head }
        }
        // snapshot VOLUME EPOCH NAME [ASK]: of 4096 bytes
        "snapshot" => {
            let (volume, epoch, created_ms, request) = (volume(), epoch(2), 7, request(4));
            let (name, size) = (words[3].to_owned(), 4096);
            Command::CommitSnapshot { volume, epoch, name, size, created_ms, request }
        }
        "restore" => {
            Command::RestoreSnapshot { volume: volume(), epoch: epoch(2), snapshot: snapshot(3) }
        }
        "flattened" => {
            Command::CommitFlattened { volume: volume(), epoch: epoch(2), request: request(3) }
        }
        "refuse" => {
            let (request, error) = (WriterRequestId(at(3)), words[4..].join(" "));
            Command::RejectRequest { volume: volume(), epoch: epoch(2), request, error }
        }
        word => panic!("no command {word:?}"),
    }
}

fn task(words: &[&str]) -> Task {
    match *words {
        ["snapshot", name] => Task::Snapshot { name: name.to_owned(), created_ms: 7 },
        ["resize", size] => Task::Resize { size: number(size), discard: false },
        ["flatten"] => Task::Flatten,
        _ => panic!("no task {words:?}"),
    }
}

fn outcome(outcome: Outcome) -> String {
    match outcome {
        Outcome::Done => "done".to_owned(),
        Outcome::Volume(volume) => format!("volume {}", volume.id),
        Outcome::Session(session) => format!("session {session}"),
        Outcome::Epoch(epoch) => format!("epoch {epoch}"),
        Outcome::INode(inode) => format!("inode {}", inode.0),
        Outcome::Node(node) => format!("node {node}"),
        Outcome::Snapshot(snapshot) => format!("snapshot {snapshot}"),
        Outcome::Stamp(stamp) => format!("stamp {stamp}"),
        Outcome::Requested(request) => format!("ask {request}"),
        Outcome::LaterChanges(later) => later.to_string(),
    }
}

fn name(event: &Event) -> String {
    match event {
        Event::Initialised(_) => " +init".to_owned(),
        Event::PeerChanged(peer) => {
            let node = peer.node.map(|node| format!("@{node}")).unwrap_or_default();
            let presence = match peer.presence {
                Presence::Unknown => String::new(),
                Presence::Present(_) => " present".to_owned(),
                Presence::Absent { ms } => format!(" absent for {ms} ms"),
            };
            format!(" +peer {}{node}{presence}", peer.id.0.as_u128())
        }
        Event::HealingChanged(healing) => format!(" +healing {:?}", healing.after_ms),
        Event::PeerRemoved(peer) => format!(" -peer {}", peer.0.as_u128()),
        Event::RingChanged(ring) => format!(" +ring {}", ring.version),
        Event::VolumeChanged(volume) => format!(" +volume {}", volume.id),
        Event::VolumeDeleted(volume) => format!(" -volume {volume}"),
        Event::SessionOpened(session) => format!(" +session {}", session.id),
        Event::SessionEnded(session) => format!(" -session {session}"),
        Event::GroupChanged(group) => format!(" +group of {}", group.members.len()),
    }
}

fn show(volume: &Volume) -> String {
    let windows: Vec<_> = volume
        .windows
        .iter()
        .map(|w| format!("{}:{}..{}", w.inode.0, w.first.0, w.first.0 + w.count))
        .collect();
    let lock = volume.lock.as_ref().map_or("free".to_owned(), |lock| lock.owner.clone());
    let head = volume.head.as_ref().map(|head| head.inode.0);
    format!("{lock} epoch {} head {head:?} windows {windows:?}", volume.epoch)
}

/// The parts of a volume that `show` leaves out.
fn all(volume: &Volume) -> String {
    let head = |head: &Head| {
        let LogPosition { inode, block, offset } = head.position;
        let at = format!("{}/{}/{offset}", inode.0, block.0);
        format!("{}:{} epoch {} log {at}", head.volume, head.inode.0, head.epoch)
    };
    let snapshot = |snapshot: &Snapshot| {
        let readers: Vec<_> = snapshot.readers.iter().map(|session| session.0).collect();
        let parent = if snapshot.needs_parent { " needs parent" } else { "" };
        let Snapshot { id, name, size, .. } = snapshot;
        format!("{id}={name} size {size} head {} readers {readers:?}{parent}", head(&snapshot.head))
    };
    let request = |request: &WriterRequest| {
        let group: Vec<_> = request.group.iter().map(|volume| volume.get()).collect();
        format!("{} of {group:?}: {:?}", request.id, request.task)
    };
    let answer = |WriterAnswer { id, error }: &WriterAnswer| match error {
        Some(error) => format!("{id}: {error}"),
        None => format!("{id}: done"),
    };
    let unclean = if volume.is_clean { "" } else { " unclean" };
    let mut out = format!("{} size {}{unclean}", volume.name, volume.size);
    let mut line = |what: &str, text: String| {
        write!(out, "\n    {what} {text}").unwrap();
    };
    volume.head.iter().for_each(|it| line("head", head(it)));
    if let Some(Parent { volume, snapshot, needed_by_head }) = volume.parent {
        line("parent", format!("{volume}@{snapshot}, needed by head: {needed_by_head}"));
    }
    volume.snapshots.iter().for_each(|it| line("snapshot", snapshot(it)));
    volume.requests.iter().for_each(|it| line("ask", request(it)));
    volume.answers.iter().for_each(|it| line("answer", answer(it)));
    out
}

/// Runs the first commands of a test, which must all succeed.
pub(super) fn prepared(script: &str) -> State {
    let mut state = State::default();
    state.apply(fixtures::init()).0.unwrap();
    for line in script.trim().lines() {
        let line = line.trim();
        if let Err(refusal) = state.apply(parse(&with_id(&state, line))).0 {
            panic!("{line}: {refusal}");
        }
    }
    state
}
