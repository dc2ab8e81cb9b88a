//! Random histories of users, against a model: after each step, exactly those get in who should, and who are listed.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use torus_dial::{Name, Role, User};
use uuid::Uuid;

use super::*;
use crate::access::check_user;
use crate::fixtures;
use crate::model::{IssuedCredentials, Login, LoginId, LoginKind, Privilege, Token, TokenId};

const DAY_MS: u64 = 24 * 3_600_000;

/// Something that a person holds.
#[derive(Clone, Copy, Debug)]
struct Secret {
    authority: AuthorityId,
    valid_ms: u64,
    /// In real time. A daemon whose clock is right refuses it from then on, whatever the state says.
    end_ms: u64,
    owner: Option<CredentialsId>,
}

/// What the cluster should know. It goes back with a restore.
#[derive(Clone, Default)]
struct Model {
    valid: BTreeMap<AccessId, Expected>,
    ended: Vec<AccessId>,
    is_complete: bool,
}

#[derive(Clone, Copy)]
struct Expected {
    left_ms: u64,
    authority: AuthorityId,
    is_fixed: bool,
}

struct World {
    random: StdRng,
    now_ms: u64,
    authority: AuthorityId,
    secrets: BTreeMap<AccessId, Secret>,
    state: State,
    model: Model,
    backup: Option<(State, Model)>,
}

fn user() -> User {
    User::new(Name::from_text("ann"), Role::Admin)
}

fn issued(id: Uuid, created_ms: u64, valid_ms: u64, authority: AuthorityId) -> IssuedCredentials {
    let (expires_ms, authority) = (created_ms + valid_ms, Some(authority));
    IssuedCredentials { id, user: user(), created_ms, expires_ms, is_revoked: false, authority }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut state = State { level: FeatureLevel::OWN, ..State::default() };
        state.apply(fixtures::init()).0.unwrap();
        let (random, authority) = (StdRng::seed_from_u64(seed), AuthorityId(Uuid::nil()));
        let model = Model { is_complete: true, ..Model::default() };
        let mut world =
            Self { random, now_ms: 0, authority, secrets: [].into(), state, model, backup: None };
        world.report(None);
        // It never ends, so a cluster never looks as if it waited for its first admin.
        world.apply(Command::AddCredentials(issued(Uuid::max(), 0, 1 << 60, authority)));
        world
    }

    fn apply(&mut self, command: Command) -> bool {
        let is_accepted = self.state.apply(command).0.is_ok();
        // The leader's first count after a new record is not charged to it.
        self.state.apply(Command::AgeLedger { elapsed_ms: 0, now_ms: self.now_ms }).0.unwrap();
        is_accepted
    }

    /// What a daemon takes for the date. One in three is years ahead.
    fn date_ms(&mut self) -> u64 {
        self.now_ms + if self.random.random_ratio(1, 3) { 5000 * DAY_MS } else { 0 }
    }

    fn pick(&mut self, is_wanted: fn(&AccessId) -> bool) -> Option<AccessId> {
        self.secrets.keys().copied().filter(is_wanted).choose(&mut self.random)
    }

    fn pick_credentials(&mut self) -> Option<CredentialsId> {
        match self.pick(|id| matches!(id, AccessId::Credentials(_)))? {
            AccessId::Credentials(id) => Some(id),
            _ => None,
        }
    }

    fn end(&mut self, has_ended: impl Fn(AccessId, &Expected) -> bool) {
        let Model { valid, ended, .. } = &mut self.model;
        ended.extend(valid.extract_if(.., |id, it| has_ended(*id, it)).map(|(id, _)| id));
        let is_orphan = |id: &AccessId| {
            self.secrets[id].owner.is_some_and(|it| ended.contains(&AccessId::Credentials(it)))
        };
        valid.retain(|id, _| !is_orphan(id));
    }

    fn create(&mut self) {
        let (uuid, valid_ms) =
            (Uuid::from_u128(self.random.random()), self.random.random_range(1..40) * DAY_MS);
        let (created_ms, authority) = (self.date_ms(), self.authority);
        let expires_ms = created_ms + valid_ms;
        let (id, owner, command) = match (self.random.random_range(0..3), self.pick_credentials()) {
            (0, Some(credentials)) => {
                let login = Login {
                    credentials,
                    kind: LoginKind::Token,
                    created_ms,
                    expires_ms,
                    is_adopted: false,
                };
                (
                    AccessId::Login(LoginId(uuid)),
                    Some(credentials),
                    Command::AddLogin(LoginId(uuid), login, authority),
                )
            }
            (1, _) => {
                let token = Token { id: TokenId(uuid), created_ms, expires_ms, uses: 1 };
                (AccessId::JoinToken(token.id), None, Command::CreateToken(token))
            }
            _ => (
                AccessId::credentials(uuid),
                None,
                Command::AddCredentials(issued(uuid, created_ms, valid_ms, authority)),
            ),
        };
        let is_allowed =
            owner.is_none_or(|it| self.model.valid.contains_key(&AccessId::Credentials(it)));
        assert_eq!(self.apply(command), is_allowed);
        if is_allowed {
            self.secrets
                .insert(id, Secret { authority, valid_ms, end_ms: self.now_ms + valid_ms, owner });
            self.model.valid.insert(id, Expected { left_ms: valid_ms, authority, is_fixed: false });
        }
    }

    fn revoke(&mut self) -> Option<()> {
        let id = self.pick(|_| true)?;
        self.apply(match id {
            AccessId::Credentials(id) => Command::RevokeCredentials(id.0),
            AccessId::JoinToken(id) => Command::RevokeToken(id),
            AccessId::Login(id) => Command::RevokeLogin(id),
        });
        self.model.ended.push(id);
        self.end(|other, _| other == id);
        Some(())
    }

    fn renew(&mut self) -> Option<()> {
        let id = self.pick_credentials()?;
        let (record, is_to_fix) = (AccessId::Credentials(id), self.random.random_ratio(1, 4));
        let authority = self.authority;
        let command = if is_to_fix {
            Command::FixEnd(id)
        } else {
            Command::RenewCredentials { id: id.0, now_ms: self.now_ms, authority }
        };
        let valid_ms =
            self.state.find_credentials(id.0).map(|it| it.expires_ms.saturating_sub(it.created_ms));
        if self.apply(command) {
            let expected = self.model.valid.get_mut(&record).expect("only valid ones are renewed");
            expected.is_fixed |= is_to_fix;
            if !expected.is_fixed {
                expected.left_ms = valid_ms?;
                self.secrets.get_mut(&record)?.end_ms = self.now_ms + valid_ms?;
            }
        }
        Some(())
    }

    fn pass_time(&mut self) {
        let elapsed_ms = self.random.random_range(0..10 * DAY_MS);
        self.now_ms += elapsed_ms;
        let now_ms = self.date_ms();
        self.apply(Command::AgeLedger { elapsed_ms, now_ms });
        self.model
            .valid
            .values_mut()
            .for_each(|it| it.left_ms = it.left_ms.saturating_sub(elapsed_ms));
        self.end(|_, it| it.left_ms == 0);
    }

    /// The daemons report their authority. `stale` is that of one which has missed the change.
    fn report(&mut self, stale: Option<AuthorityId>) {
        let (authority, kept) = (self.authority, Some(CredentialsId(Uuid::max())));
        self.apply(Command::SetAuthorities { accepted: vec![authority], kept });
        self.apply(Command::SetAuthorities { accepted: stale.into_iter().collect(), kept: None });
        self.end(|_, it| it.authority != authority);
    }

    fn restore(&mut self) {
        let Some((state, model)) = self.backup.clone() else { return };
        (self.state, self.model) = (state, Model { is_complete: false, ..model });
        self.state.begin_generation(self.now_ms);
        self.end(|id, _| matches!(id, AccessId::JoinToken(_)));
        // The cluster cannot know who was renewed since.
        let credentials =
            self.model.valid.iter_mut().filter(|(id, _)| matches!(id, AccessId::Credentials(_)));
        credentials.for_each(|(_, it)| it.authority = self.authority);
        self.report(None);
    }

    fn review(&mut self) {
        let revoke = self.random.random();
        self.apply(Command::ReviewAccess { revoke, kept: Some(CredentialsId(Uuid::max())) });
        let is_open = !std::mem::replace(&mut self.model.is_complete, true);
        self.end(|_, _| is_open && revoke);
    }

    /// Everybody tries, as far as TLS and the dates let them.
    fn check(&mut self) {
        for (id, Secret { authority, valid_ms, end_ms, .. }) in self.secrets.clone() {
            let passes_tls = authority == self.authority && self.now_ms < end_ms;
            if let AccessId::Credentials(CredentialsId(uuid)) = id
                && passes_tls
            {
                let left_ms = valid_ms.min(end_ms - self.now_ms);
                self.apply(Command::AdoptCredentials(issued(
                    uuid,
                    self.now_ms,
                    left_ms,
                    authority,
                )));
                if !self.model.is_complete && !self.model.ended.contains(&id) {
                    self.model.valid.entry(id).or_insert(Expected {
                        left_ms,
                        authority,
                        is_fixed: false,
                    });
                }
                let gets_in = !self.state.needs_record(uuid)
                    && check_user(&self.state, uuid, &user(), Privilege::Any).is_ok();
                assert_eq!(gets_in, self.model.valid.contains_key(&id), "{id:?} gets in");
            }
            let is_listed = self.state.ledger.as_ref().unwrap().is_valid(id);
            assert_eq!(is_listed, self.model.valid.contains_key(&id), "{id:?} is listed");
        }
    }
}

#[test]
fn exactly_those_get_in_who_are_listed() {
    for seed in 0..std::env::var("TORUS_TEST_SEEDS").map_or(60, |it| it.parse().unwrap()) {
        let mut world = World::new(seed);
        for _ in 0..80 {
            match world.random.random_range(0..20) {
                0..8 => world.create(),
                8..10 => _ = world.revoke(),
                10..12 => _ = world.renew(),
                12..15 => world.pass_time(),
                15 | 16 => world.backup = Some((world.state.clone(), world.model.clone())),
                17 => world.restore(),
                18 => world.review(),
                _ => {
                    let new = AuthorityId(Uuid::from_u128(world.random.random()));
                    let former = std::mem::replace(&mut world.authority, new);
                    world.report(Some(former));
                }
            }
            world.check();
        }
    }
}

#[test]
fn a_rotation_ends_only_what_was_not_renewed_and_only_when_it_is_finished() {
    let mut world = World::new(0);
    let [old, new] = [world.authority, AuthorityId(Uuid::max())];
    let [renewed, left] = [1, 2].map(Uuid::from_u128);
    [renewed, left]
        .iter()
        .for_each(|id| _ = world.apply(Command::AddCredentials(issued(*id, 0, DAY_MS, old))));
    let report = |world: &mut World, accepted: &[AuthorityId]| {
        world.apply(Command::SetAuthorities { accepted: accepted.to_vec(), kept: None });
        [renewed, left].map(|id| world.state.has_valid_credentials(id))
    };
    assert_eq!(report(&mut world, &[new, old]), [true, true]);
    assert!(world.apply(Command::RenewCredentials { id: renewed, now_ms: 1, authority: new }));
    assert_eq!(report(&mut world, &[old]), [true, true], "a daemon that is behind");
    assert_eq!(report(&mut world, &[new]), [true, false]);
    assert_eq!(report(&mut world, &[new, old]), [true, false], "a daemon that is behind");
}

#[test]
fn a_cluster_of_an_earlier_release_adopts_what_it_has_issued() {
    let mut state = State { level: FeatureLevel(10), ..State::default() };
    let credentials = |id| issued(Uuid::from_u128(id), 0, DAY_MS, AuthorityId(Uuid::nil()));
    for command in [fixtures::init(), Command::AddCredentials(credentials(1))] {
        state.apply(command).0.unwrap();
    }
    state.raise_level(FeatureLevel::ACCESS);
    for command in
        [Command::AddCredentials(credentials(2)), Command::AdoptCredentials(credentials(3))]
    {
        state.apply(command).0.unwrap();
    }
    assert!((1..=3).all(|id| state.has_valid_credentials(Uuid::from_u128(id))));
    let unconfirmed: Vec<_> = state.ledger.as_ref().unwrap().unconfirmed(1).collect();
    assert_eq!(unconfirmed, [AccessId::credentials(Uuid::from_u128(3))]);
}

#[test]
fn the_leader_counts_rarely_and_ends_a_record_in_time() {
    let mut state = World::new(0).state;
    let id = Uuid::from_u128(1);
    state
        .apply(Command::AddCredentials(issued(id, 0, 3_600_000, AuthorityId(Uuid::nil()))))
        .0
        .unwrap();
    let (mut uncounted, mut seconds, mut counts) = (Duration::ZERO, 0, 0);
    while state.has_valid_credentials(id) {
        (uncounted, seconds) = (uncounted + Duration::from_secs(1), seconds + 1);
        if let Some(command) = state.next_ledger_command(&mut uncounted, 0) {
            state.apply(command).0.unwrap();
            counts += 1;
        }
    }
    assert_eq!((seconds, counts), (3600 + 3600 / 16, 7));
}
