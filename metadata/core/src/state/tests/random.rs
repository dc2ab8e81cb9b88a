//! Random commands of all kinds. `apply` checks the invariants of the state after each; this adds those of its events.

mod generate;

use std::collections::{BTreeMap, BTreeSet};

use expect_test::expect;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use strum::VariantArray;
use torus_blockstore::VolumeId;
use torus_dial::{Caller, Name, Role, User};
use uuid::Uuid;

use self::generate::Generator;
use crate::access::{admit, may_execute};
use crate::fixtures::round_trip;
use crate::machine::image::Image;
use crate::machine::{Machine, Proposal};
use crate::model::{
    Command, CommandKind, Event, FeatureLevel, RequestId, Session, SessionId, Volume,
};
use crate::state::{Action, State};

const COMMANDS_PER_SEED: usize = 600;

/// Half of the commands are of these kinds, as most others need a volume with data.
const FREQUENT: &[CommandKind] = &[
    CommandKind::LockPlacedVolume,
    CommandKind::UnlockVolume,
    CommandKind::ReserveINodes,
    CommandKind::ReserveINodes,
    CommandKind::CommitWindow,
    CommandKind::CommitHead,
    CommandKind::CommitHead,
    CommandKind::CommitSnapshot,
    CommandKind::CommitSnapshot,
    CommandKind::ChangeVolume,
    CommandKind::Provision,
    CommandKind::Transact,
    CommandKind::RecordFindings,
];

#[test]
fn random_commands_keep_the_invariants() {
    let seeds = std::env::var("TORUS_TEST_SEEDS").map_or(40, |count| count.parse().unwrap());
    let mut refused: BTreeSet<_> = CommandKind::VARIANTS.iter().copied().collect();
    // Some commands succeed only in rare states, so this goes on until all have.
    for seed in 0..seeds + 500 {
        if seed >= seeds && refused.is_empty() {
            return;
        }
        refused = &refused - &run(seed);
    }
    assert!(refused.is_empty(), "these commands were always refused: {refused:?}");
}

/// An older member stops at a command that it does not know, and misreads one that has the number of another.
#[test]
fn new_commands_have_a_new_number_and_an_unreleased_level() {
    // The last release has this level and so many commands.
    const LEVEL: FeatureLevel = FeatureLevel(10);
    const COMMANDS: usize = 92;
    const FIRST_NEW_NUMBER: u32 = 120;
    let releases = include_str!("../../../../../packaging/released.txt");
    let last = releases.lines().find(|line| !line.starts_with('#')).unwrap();
    assert_eq!(last.split(' ').nth(1), Some(&*LEVEL.0.to_string()), "update the constants above");

    let state = State::default();
    let mut random = StdRng::seed_from_u64(0);
    let mut released = 0;
    for kind in CommandKind::VARIANTS.iter().copied() {
        let command = Generator::new(&state, &mut random, kind).command(kind);
        let encoded = crate::codec::encode(&command);
        let mut decoder = minicbor::Decoder::new(&encoded);
        decoder.array().unwrap();
        if decoder.u32().unwrap() < FIRST_NEW_NUMBER {
            released += 1;
        } else {
            assert!(command.level() > LEVEL, "{kind:?} is new, but its level is released");
        }
    }
    assert_eq!(released, COMMANDS, "a new command fills a gap, or an old one is gone");
}

#[test]
fn each_change_of_a_user_is_recorded_each_time() {
    let mut random = StdRng::seed_from_u64(0);
    let user = User::new(Name::from_text("ann"), Role::Admin);
    let caller =
        Caller { user: Some((Uuid::max(), user.clone()).into()), address: [10, 0, 0, 1].into() };
    let mut machine = Machine::default();
    machine.state.raise_level(FeatureLevel::OWN);
    let request = |sequence| RequestId { client: Uuid::max(), sequence };
    let init =
        Proposal::Command { request: request(0), command: crate::fixtures::init(), audit: None };
    machine.apply(0, init).unwrap();
    let (mut sent, mut described, mut sequence) = (BTreeSet::new(), BTreeSet::new(), 0);
    for kind in CommandKind::VARIANTS.iter().copied().cycle().take(20 * CommandKind::VARIANTS.len())
    {
        let new = Generator::new(&machine.state, &mut random, kind).command(kind);
        for mut command in [new.clone(), new] {
            let is_allowed = may_execute(&machine.state, Uuid::max(), &user, &command);
            let audit = is_allowed.then(|| admit(&machine.state, &caller, &mut command)).flatten();
            sent.extend(is_allowed.then_some(kind));
            described.extend(audit.as_ref().map(|_| kind));
            sequence += 1;
            let request = request(sequence);
            let response = machine
                .apply(sequence, Proposal::Command { request, command, audit: audit.clone() });
            if let Some(entry) = audit {
                assert_eq!(
                    machine.state.audit.back() == Some(&entry),
                    response.is_ok(),
                    "{entry:?}"
                );
            }
        }
    }
    let routine: Vec<_> = (&sent - &described).iter().map(|kind| format!("{kind:?}")).collect();
    // Only what programs do all the time may be in this list.
    expect![[r#"
        PinSnapshot WithdrawRequest OpenSession CloseSession LockVolume RelockVolume
        UnlockVolume ReserveINodes CommitWindow CommitHead RejectRequest WantPage
        LockFedVolume WantLock TakeStep ShareVolume MarkComplete LockAnyVolume
        PinAnySnapshot RaiseFormat ReportStall ReportCutLog CoolNow LockPlacedVolume
        ReportSite HoldMoment
    "#]]
    .assert_eq(&routine.chunks(6).map(|line| line.join(" ") + "\n").collect::<String>());
}

/// Returns the kinds of the commands that have succeeded.
fn run(seed: u64) -> BTreeSet<CommandKind> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut machine = Machine::default();
    machine.state.raise_level(FeatureLevel::OWN);
    let mut watcher = Watcher::default();
    let mut succeeded = BTreeSet::new();
    for number in 0..COMMANDS_PER_SEED {
        let kinds = if number % 2 == 0 { CommandKind::VARIANTS } else { FREQUENT };
        let kind = match number {
            0..3 => *kinds.choose(&mut random).unwrap(),
            3 => CommandKind::Init,
            4..12 => CommandKind::RegisterPeer,
            12..15 => CommandKind::OpenSession,
            _ => *kinds.choose(&mut random).unwrap(),
        };
        if number == COMMANDS_PER_SEED / 2 && seed.is_multiple_of(4) {
            machine = machine.into_next_generation(0);
            watcher = Watcher::of(&machine.state);
        }
        let before = machine.state.clone();
        let command = Generator::new(&before, &mut random, kind).command(kind);
        let _context = Context(seed, number, &command);
        if number % 20 == 0 {
            round_trip(&command);
        }

        let (response, events) = machine.state.apply(command.clone());

        let after = &machine.state;
        assert!(after.revision.0 - before.revision.0 <= 1);
        assert!(events.is_empty() || after.revision > before.revision, "events need a revision");
        events.into_iter().for_each(|event| watcher.see(event));
        assert_eq!(watcher, Watcher::of(after));
        check_lost_checkpoints_are_swept(&before, &command, after);
        succeeded.extend(response.is_ok().then_some(kind));
    }
    let image: Image = minicbor::decode(&crate::codec::encode(&Image::of(&machine))).unwrap();
    assert_eq!(image.restore().unwrap().state, machine.state);
    succeeded
}

/// Names the command during which an assertion has failed.
struct Context<'a>(u64, usize, &'a Command);

impl Drop for Context<'_> {
    #[expect(clippy::print_stderr, reason = "the test fails")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}, command {}: {:?}", self.0, self.1, self.2);
        }
    }
}

/// A checkpoint is replaced by the next one, by a restore, or by the deletion of its snapshot. The
/// last two leave blocks that a sweep must find.
fn check_lost_checkpoints_are_swept(before: &State, command: &Command, after: &State) {
    let description = command.description();
    if !matches!(description.action, Action::RestoreSnapshot(_) | Action::DeleteSnapshot(_)) {
        return;
    }
    let id = &description.volumes[0];
    let Some((before, after)) = before.volumes.get(id).zip(after.volumes.get(id)) else { return };
    for head in before.checkpoints().filter(|head| head.volume == *id) {
        let is_kept = after.checkpoints().any(|kept| kept.has_inode_of(head));
        assert!(is_kept || !after.is_clean, "{head:?} of {after:?}");
    }
}

/// The state according to the events.
#[derive(Debug, Default, PartialEq)]
struct Watcher {
    volumes: BTreeMap<VolumeId, Volume>,
    sessions: BTreeMap<SessionId, Session>,
}

impl Watcher {
    fn see(&mut self, event: Event) {
        match event {
            Event::VolumeChanged(volume) => drop(self.volumes.insert(volume.id, watched(volume))),
            Event::VolumeDeleted(volume) => drop(self.volumes.remove(&volume)),
            Event::SessionOpened(session) => drop(self.sessions.insert(session.id, session)),
            Event::SessionEnded(session) => drop(self.sessions.remove(&session)),
            _ => {}
        }
    }

    fn of(state: &State) -> Self {
        let volumes = state.volumes.values().chain(state.trash.values());
        let volumes = volumes.map(|volume| (volume.id, watched(volume.clone()))).collect();
        Self { volumes, sessions: state.sessions.clone() }
    }
}

/// A volume without the timers, whose changes watches do not report.
fn watched(mut volume: Volume) -> Volume {
    volume.trashed.iter_mut().for_each(|trashed| trashed.left_ms = 0);
    volume.cooling.next.clear();
    if let Some(history) = &mut volume.history {
        history.age_ms = 0;
        history.counted_at = None;
    }
    volume
}
