//! Daemons that do not work. If that holds for all of a host or a machine, it is one problem.

use torus_health::{Cause, VolumeHealth};
use torus_metadata::{Healing, Obstacle, Presence, Volume, deciding_layouts, obstacle};

use super::group::daemon;
use super::{Problem, ProblemCode, files};
use crate::clock::span;
use crate::metadata::{Daemon, Metadata, handles};
use crate::status::group::{Group, Member};
use crate::status::hosts::{self, Hosts, Machine};
use crate::status::overview::Store;
use crate::status::state::State;

/// What the daemons of a host have in common when the host is the cause. The first that one of them has counts.
static OF_HOSTS: [State; 4] = [State::Unresolved, State::Down, State::Silent, State::Unreachable];

/// The time that a reboot may take. Only then is the removal of a peer advised.
const REBOOT_MS: u64 = 600_000;

const HAS_DAMAGED_METADATA: &str = "has damaged metadata, and gets it again when most other disks with a vote \
    are up: start them; if they are lost, see 'torusctl recover --help'";
const HAS_OLDER_METADATA: &str = "has older metadata than before, as if it was restored, and counts as \
    down until all other disks with a vote are up: start them, or remove those that are lost";

/// A daemon and how it is.
struct Seen<'a> {
    daemon: Daemon,
    state: &'a State,
    host_name: Option<&'a str>,
    disk: Option<String>,
    has_left: bool,
    only_votes: bool,
}

/// Members that do not answer, if nothing else is known about them.
pub(super) fn of_members(group: &Group) -> Vec<Problem> {
    let seen = group.members.iter().map(|it| Seen {
        daemon: daemon(it),
        state: &it.state,
        host_name: None,
        disk: None,
        has_left: false,
        only_votes: false,
    });
    of_all(group, None, &[], &seen.collect::<Vec<_>>())
}

pub(super) fn of_peers(
    group: &Group,
    store: &Store,
    verdicts: &[(&Volume, VolumeHealth)],
) -> Vec<Problem> {
    let seen = store.peers.peers.iter().map(|row| Seen {
        daemon: row.daemon.clone(),
        state: &row.state,
        host_name: row.host_name.as_deref(),
        disk: row.disk(),
        has_left: row.has_left(),
        only_votes: !row.stores_blocks(),
    });
    of_all(group, Some(store), verdicts, &seen.collect::<Vec<_>>())
}

fn of_all(
    group: &Group,
    store: Option<&Store>,
    verdicts: &[(&Volume, VolumeHealth)],
    all: &[Seen<'_>],
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let hosts = store.map(|store| Hosts::of(&store.metadata));
    // Without a majority no peer can be removed or replaced.
    let may_remove =
        group.has_quorum() && !store.is_some_and(|it| needs_absent_peers(it, verdicts));
    let is_too_few = |cause: &Cause| matches!(cause, Cause::TooFewUp { .. });
    let writes_wait = store.is_some_and(|it| it.verdict_on_new().causes.iter().any(is_too_few));
    for seen in all {
        let is_on = |machine: &Machine<'_>, seen: &Seen<'_>| {
            seen.daemon.host().is_some_and(|host| machine.contains(host))
        };
        let has_failed = |machine: &Machine<'_>| {
            all.iter().filter(|it| is_on(machine, it)).all(|it| OF_HOSTS.contains(it.state))
        };
        let host = seen.daemon.host();
        let machine = hosts.as_ref().zip(host).map(|(hosts, host)| hosts.machine(host));
        let machine = machine.filter(has_failed).unwrap_or_else(|| host.into_iter().collect());
        let together: Vec<_> = all.iter().filter(|it| is_on(&machine, it)).collect();
        let common = OF_HOSTS.iter().find(|state| together.iter().any(|it| it.state == *state));
        let is_host = together.len() > 1 && has_failed(&machine);
        let (name, handle, state, has_left) = match common.filter(|_| is_host) {
            Some(_) if together[0].daemon != seen.daemon => continue,
            Some(state) => {
                let peers = handles(together.iter().map(|it| &it.daemon));
                let has_left = together.iter().all(|it| it.has_left);
                let handle: Vec<_> = machine.iter().map(|host| format!("{host}:all")).collect();
                let name = match seen.host_name.zip(host).filter(|_| machine.len() == 1) {
                    Some((name, host)) => format!("host {name} ({host}, disks {peers})"),
                    None => format!("{} (disks {peers})", hosts::name(&machine)),
                };
                (name, handle.join(" "), state, has_left)
            }
            None => (name_of(seen), handle_of(store, &seen.daemon), seen.state, seen.has_left),
        };
        let is_early = store.is_some_and(|store| is_early(&store.metadata, &seen.daemon));
        let may_remove = may_remove && !(is_early && *state == State::Down);
        let is_own = |address: &String| seen.daemon.address.as_ref() == Some(address);
        let member = group.members.iter().find(|it| is_own(&it.address));
        let problem = if store.is_some() && has_left && *state == State::Down {
            Some(of_left(&name, &handle, writes_wait))
        } else {
            let reported = match member {
                Some(member) => of_member(may_remove, &name, &handle, member, state),
                None => store.and_then(|store| of_outsider(&store.metadata, &name, seen)),
            };
            reported.or_else(|| of_absent(may_remove, &name, &handle, &seen.daemon, state))
        };
        let absent = together.iter().filter(|it| is_host || it.daemon == seen.daemon);
        let absent = absent.filter_map(|it| it.daemon.peer()).collect();
        let waiting = verdicts.iter().filter(|(_, it)| !it.awaited.is_disjoint(&absent));
        problems.extend(problem.map(|mut problem| {
            problem.volumes.extend(waiting.map(|(volume, _)| volume.name.clone()));
            problem.message.extend(store.and_then(|store| outlook(&store.metadata, &seen.daemon)));
            problem.caused_by(machine).about(if is_host {
                handles(together.iter().map(|it| &it.daemon))
            } else {
                seen.daemon.handle()
            })
        }));
    }
    problems
}

fn handle_of(store: Option<&Store>, daemon: &Daemon) -> String {
    store.map_or_else(|| daemon.handle(), |store| store.metadata.name_in_commands(daemon))
}

/// Whether a peer that is down may just be rebooting. Without healing, nobody counts how long it has been gone.
fn is_early(metadata: &Metadata, daemon: &Daemon) -> bool {
    let Metadata { healing, maintenance, .. } = metadata;
    let is_announced = daemon.host().is_some_and(|host| maintenance.contains_key(host));
    let absent_ms = match daemon.peer().map(|peer| metadata.presence(peer)) {
        Some(Presence::Absent { ms }) => ms,
        Some(Presence::Present(_)) => 0,
        Some(Presence::Unknown) | None => u64::MAX,
    };
    let is_recent = healing.after_ms.is_some_and(|after_ms| absent_ms < after_ms.min(REBOOT_MS));
    healing.is_in_maintenance || is_announced || is_recent
}

/// The problem of an absent daemon, if its member shows the cause.
fn of_member(
    may_remove: bool,
    name: &str,
    handle: &str,
    member: &Member,
    state: &State,
) -> Option<Problem> {
    Some(match state {
        State::Unreachable if !member.resolves => ProblemCode::PeerUnreachable.problem(format!(
            "{name} is up, but its name does not resolve on this host: check DNS or /etc/hosts"
        )),
        State::Starting | State::Isolated if member.is_exhausted => ProblemCode::PeerDown.problem(
            format!("{name} counts as down until it can store metadata: free some space there"),
        ),
        State::Failed => {
            files::irreplaceable(name, handle, member.files.irreplaceable.as_ref()?, may_remove)
        }
        _ => return None,
    })
}

/// A running peer whose member was removed. Without metadata of its own, it cannot decide about blocks.
fn of_outsider(metadata: &Metadata, name: &str, seen: &Seen<'_>) -> Option<Problem> {
    let (daemon, address) = (&seen.daemon, seen.daemon.address.as_ref()?);
    let is_member = metadata.group.members.iter().any(|member| Some(member.node.0) == daemon.id);
    let runs = matches!(seen.state, State::Up | State::Isolated | State::Starting);
    (runs && !is_member && metadata.is_in_ring(daemon.peer()?)).then(|| {
        ProblemCode::PeerDown.problem(format!(
            "{name} no longer follows the metadata, so it moves no blocks, and stops working at its next \
             start: run 'torusctl peer add {address}'"
        ))
    })
}

/// Whether the peers that are up are known to lack data, which an absent one may have.
fn needs_absent_peers(store: &Store, verdicts: &[(&Volume, VolumeHealth)]) -> bool {
    let mut causes = verdicts.iter().flat_map(|(_, verdict)| &verdict.causes);
    let Metadata { peers, volumes, .. } = &store.metadata;
    let mut up = peers.iter().filter(|peer| matches!(peer.presence, Presence::Present(_)));
    causes.any(|it| it.stops_work() && matches!(it, Cause::Gap(_) | Cause::PastMargin))
        || up.any(|peer| volumes.iter().any(|volume| peer.is_behind_with(volume)))
}

/// With its disk, if that has to be checked.
fn name_of(seen: &Seen<'_>) -> String {
    let of_host = seen.host_name.map(|name| format!(" of {name}")).unwrap_or_default();
    match seen.disk.as_ref().filter(|_| matches!(seen.state, State::Failed | State::Slow)) {
        Some(disk) => format!("disk {}{of_host} at {disk}", seen.daemon),
        None if seen.only_votes => format!("daemon {}{of_host}", seen.daemon),
        None => format!("disk {}{of_host}", seen.daemon),
    }
}

/// Peers that were removed, and are still registered because the log of a volume may end on them.
fn of_left(name: &str, handle: &str, writes_wait: bool) -> Problem {
    let task = match writes_wait {
        true => "it can be forgotten when volumes can be written again".to_owned(),
        false => format!(
            "run 'torusctl peer remove {handle} --force' again to forget it; if it remains \
             listed, a volume may have its last writes only there, and --lose-data gives them up"
        ),
    };
    ProblemCode::PeerDown
        .problem(format!("{name} has left the cluster, but is still listed: {task}"))
}

/// The problem of a daemon or a host in this state. `handle` is its name in commands.
fn of_absent(
    may_remove: bool,
    name: &str,
    handle: &str,
    daemon: &Daemon,
    state: &State,
) -> Option<Problem> {
    use ProblemCode::{AddressTaken, PeerDown, PeerStarting, PeerUnreachable, StoreFailed};

    let or = |text: String| if may_remove { text } else { String::new() };
    let remove =
        or(format!(", or if it is gone for good, run 'torusctl peer remove {handle} --force'"));
    let (code, message) = match state {
        State::Up => return None,
        State::Down => (
            PeerDown,
            format!("{name} is down: start it, or check its hardware and its network{remove}"),
        ),
        State::Unresolved => (
            PeerDown,
            format!(
                "the name of {name} does not resolve: check DNS or /etc/hosts; its daemon may \
                 be running"
            ),
        ),
        State::Failed => (
            StoreFailed,
            format!(
                "{name} has failed, and counts as down: check the device and the log of its \
                 daemon, and restart the daemon unless it recovers{remove}"
            ),
        ),
        State::Unreachable => (
            PeerUnreachable,
            format!(
                "{name} is up, but cannot be reached from this host: check the network between them"
            ),
        ),
        // No advice to restart or remove it, because it may be fine.
        State::Silent => (
            PeerDown,
            format!(
                "{name} does not answer this host, but the cluster heard from it just now: try \
                 again in a few seconds; if this persists, check the network between this host \
                 and that one"
            ),
        ),
        State::Isolated => (
            PeerDown,
            format!(
                "{name} answers, but cannot reach the metadata, so it counts as down: see its \
                 log, and check the network between it and the other hosts"
            ),
        ),
        State::Slow => {
            (PeerDown, format!("{name} answers too slowly: check its hardware and its network"))
        }
        State::Starting => (PeerStarting, format!("{name} is starting")),
        State::Missing => (PeerDown, format!("{name} is not known: start it{remove}")),
        State::OtherCluster => (
            AddressTaken,
            format!(
                "a daemon of another cluster has the address of {name}: start the right one{remove}"
            ),
        ),
        State::OtherMember | State::OtherPeer => (
            AddressTaken,
            format!("another daemon has the address of {name}: give each its own address{remove}"),
        ),
        State::NoMember => (AddressTaken, without_metadata(may_remove, name, daemon)),
        State::Damaged => (PeerDown, format!("{name} {HAS_DAMAGED_METADATA}")),
        State::RolledBack => (PeerDown, format!("{name} {HAS_OLDER_METADATA}")),
        State::Refusing(refusal) => (PeerDown, format!("{name} refuses requests: {refusal}")),
    };
    Some(Problem { is_tentative: *state == State::Silent, ..code.problem(message) })
}

/// The daemon does not say whether it has the peer's blocks.
fn without_metadata(may_remove: bool, name: &str, daemon: &Daemon) -> String {
    let message = format!(
        "the daemon at the address of {name} has no metadata: start it with the data \
         directory of that disk; if only 'metadata' is missing there, restart it with --join"
    );
    if !may_remove {
        return message;
    }
    // The old peer and the new one have the same address, so only its number names the old one.
    let (handle, address) = (daemon.handle(), daemon.address.as_deref().unwrap_or_default());
    format!(
        "{message}; if all is lost, start it with an empty one, --join and a token, and then run \
         'torusctl peer replace {handle} {address} --force'"
    )
}

/// What happens to the blocks of an absent peer.
fn outlook(metadata: &Metadata, daemon: &Daemon) -> Option<String> {
    let peer = daemon.peer()?;
    let member = metadata.ring.members.iter().find(|member| member.peer == peer)?;
    let Presence::Absent { ms } = metadata.presence(peer) else { return None };
    let Healing { after_ms: Some(after_ms), is_in_maintenance: false, .. } = metadata.healing
    else {
        return None;
    };
    if daemon.host().is_some_and(|host| metadata.maintenance.contains_key(host)) {
        return Some("; its host is in maintenance".to_owned());
    }
    let presence = |peer| metadata.presence(peer);
    let obstacle_of = |layouts| obstacle(&metadata.ring, presence, &layouts, member);
    let mut stuck = metadata.layouts();
    let of_all =
        obstacle_of(deciding_layouts(&metadata.ring, presence, stuck.clone(), metadata.level));
    let outlook = match of_all {
        _ if member.is_away => "its blocks are stored on other disks until it returns".to_owned(),
        None if ms < after_ms => {
            format!("otherwise its blocks are copied to other disks in {}", span(after_ms - ms))
        }
        None => "its blocks are being copied to other disks".to_owned(),
        Some(Obstacle::ManyAbsent { absent, members }) => format!(
            "its blocks are not copied to others, because {absent} of {members} disks are absent"
        ),
        Some(Obstacle::TooFewInClass { left, needed }) => format!(
            "its blocks cannot be copied, because its class has {left} disks, hosts or zones left for {needed} copies"
        ),
        Some(Obstacle::TooFewPlaces { left, needed }) => format!(
            "its blocks cannot be copied, because {needed} copies need as many disks, hosts or zones, and {left} \
             {} left",
            if left == 1 { "is" } else { "are" }
        ),
    };
    stuck.retain(|it| obstacle_of([it.clone()].into()).is_some());
    let waiting = metadata
        .volumes
        .iter()
        .filter(|it| it.layouts(&metadata.ring).any(|it| stuck.contains(&it)));
    if waiting.clone().next().is_none() || of_all.is_some() {
        return Some(format!("; {outlook}"));
    }
    Some(format!(
        "; {outlook}, but too few hosts or zones are left for {}",
        super::classes::names(waiting)
    ))
}
