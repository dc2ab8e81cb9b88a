//! Two sides take steps in random order, and often see outdated records of each other.

use super::*;

struct World {
    /// Every record that each side has had.
    sides: [Vec<Mirror>; 2],
    points: u64,
}

impl World {
    fn new() -> Self {
        let first = Mirror::new(Uuid::nil(), "store", Vec::new(), 1000);
        let second = Mirror { side: 2, ..first.following(&first, None) };
        Self { sides: [vec![first], vec![second]], points: 0 }
    }

    fn now(&self, side: usize) -> Mirror {
        self.sides[side].last().unwrap().clone()
    }

    /// `s`tep, `d`emote, `p`romote or `f`orce, with a record of the other side that is `age` changes old.
    fn act(&mut self, side: usize, action: u8, age: usize) {
        let (own, other) = (self.now(side), self.sides[1 - side].iter().rev().nth(age).cloned());
        self.points += 1;
        let point = Point { name: String::new(), at_ms: self.points };
        let sending = |point, roots| {
            Some(Mirror { outgoing: Some(Outgoing { point, number: 0, roots }), ..own.clone() })
        };
        let next = match (action, &own.role, own.next(other.as_ref())) {
            (b'd', Role::Primary, _) => Some(Mirror { role: Role::Demoted(point), ..own.clone() }),
            (b'd', Role::Superseded, _) => own.rejoined(&self.now(1 - side)),
            (b'p' | b'f', ..) => own.promoted(other.as_ref(), action == b'f').ok(),
            (.., Step::Wait) => None,
            (.., Step::Snapshot) => sending(point, Vec::new()),
            (.., Step::Begin(point)) => sending(point, Vec::new()),
            (.., Step::Send(it)) => sending(it.point, vec![ObjectId { number: 0, hash: [0; 32] }]),
            (.., Step::Apply(it)) => Some(own.following(&other.unwrap(), Some(&it.point))),
            (.., Step::Become(next)) => Some(*next),
        };
        self.sides[side].extend(next);
    }

    fn run(&mut self, mut seed: u64, actions: &[u8], check: impl Fn([Mirror; 2])) {
        let mut below = |count: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 40) as usize % count
        };
        for _ in 0..300 {
            self.act(below(2), actions[below(actions.len())], below(2) * below(12));
            assert!(!self.now(0).has_parted_from(&self.now(1)));
            check([self.now(0), self.now(1)]);
        }
    }

    /// An operator does what the messages say. Then new points must arrive again.
    fn assert_recovers(&mut self, seed: u64) {
        let before = self.points;
        for side in [0, 1].repeat(30) {
            self.act(side, if self.now(side).role == Role::Superseded { b'd' } else { b's' }, 0);
            self.act(side, b'p', 0);
        }
        let mut roles = [0, 1].map(|side| self.now(side).role.name());
        roles.sort_unstable();
        assert_eq!(roles, ["primary", "standby"], "seed {seed}");
        assert!(self.now(0).common.unwrap().at_ms > before, "seed {seed}");
    }
}

#[test]
fn without_force_only_one_side_writes_and_nothing_is_lost() {
    for seed in 0..2000 {
        let mut world = World::new();
        world.run(seed, b"ssssdp", |sides| {
            assert!(sides.iter().any(|it| it.role != Role::Primary), "seed {seed}");
            assert!(sides.iter().all(|it| it.role != Role::Superseded), "seed {seed}");
        });
        world.assert_recovers(seed);
    }
}

#[test]
fn after_force_the_sides_find_a_common_point() {
    for seed in 0..2000 {
        let mut world = World::new();
        world.run(seed, b"ssssssssddpf", drop);
        world.assert_recovers(seed);
    }
}

#[test]
fn a_side_that_has_gone_back_either_catches_up_or_says_that_it_cannot() {
    let mut parted = 0;
    for (side, age) in (0..2).flat_map(|side| (1..12).map(move |age| (side, age))) {
        let mut world = World::new();
        [0, 1].repeat(60).into_iter().for_each(|side| world.act(side, b's', 0));
        let kept = world.sides[side].len() - age;
        world.sides[side].truncate(kept);
        let before = world.points;
        [0, 1].repeat(20).into_iter().for_each(|side| world.act(side, b's', 0));
        let has_parted = world.now(0).has_parted_from(&world.now(1));
        assert_ne!(has_parted, world.now(1).common.unwrap().at_ms > before, "{side} by {age}");
        parted += u32::from(has_parted);
    }
    assert!(parted > 0);
}
