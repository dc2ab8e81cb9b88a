//! Who may do what.

use std::collections::BTreeMap;
use std::sync::Arc;

use expect_test::expect;
use torus_blockstore::{Epoch, VolumeId};
use torus_dial::{Duty, Name};
use torus_metadata_core::access::with_stored_rights;

use super::hide::hide;
use super::*;
use crate::fixtures;
use crate::model::{
    Answer, Command, Event, FeatureLevel, IssuedCredentials, Objection, ObjectionKind, RequestId,
    SessionId, SnapshotId, Task, Token, VolumeSetting, WriterRequestId,
};
use crate::rpc::{Freshness, Reply};
use crate::service::WatchItem;

const ID: Uuid = Uuid::from_u128(7);

fn caller(role: Role) -> Caller {
    let user = User::new(Name::from_text("ann"), role);
    Caller { user: Some(Arc::new((ID, user))), address: [10, 0, 0, 1].into() }
}

/// With the volumes `disk` (1) and `logs` (2).
fn state() -> State {
    let mut state = State::default();
    state.raise_level(FeatureLevel::OWN);
    for command in [fixtures::init(), fixtures::create("disk"), fixtures::create("logs")] {
        state.apply(command).0.unwrap();
    }
    state
}

fn execute(command: Command) -> Call {
    Call::Execute(RequestId { client: ID, sequence: 1 }, command, None, None)
}

fn volume(id: u64) -> VolumeId {
    VolumeId::new(id).unwrap()
}

fn roles() -> [Role; 3] {
    [Role::Admin, Role::Operator, Role::Client([(1, Access::Write), (2, Access::Read)].into())]
}

#[test]
fn each_role_has_its_calls() {
    let lock = |id| {
        let (session, volume) = (SessionId(9), volume(id));
        Command::LockVolume { volume, session, writer: None, former: None }
    };
    let calls = [
        (
            "open a session",
            execute(Command::OpenSession { owner: "host".into(), ttl_ms: 1000, origin: None }),
        ),
        ("write disk", execute(lock(1))),
        ("write logs", execute(lock(2))),
        (
            "read logs",
            execute(Command::PinSnapshot {
                volume: volume(2),
                snapshot: SnapshotId(1),
                session: SessionId(9),
            }),
        ),
        (
            "grow disk",
            execute(Command::ResizeVolume {
                volume: volume(1),
                epoch: None,
                size: 1 << 40,
                request: None,
            }),
        ),
        (
            "resize disk on request",
            execute(Command::ResizeVolume {
                volume: volume(1),
                epoch: Some(Epoch(1)),
                size: 1,
                request: Some(WriterRequestId(1)),
            }),
        ),
        ("create a volume", execute(fixtures::create("new"))),
        ("delete disk", execute(Command::DeleteVolume { volume: volume(1), force: true })),
        ("revoke credentials", execute(Command::RevokeCredentials(ID))),
        (
            "pretend to be a daemon",
            execute(Command::UseToken { token: crate::model::TokenId(ID), now_ms: 0 }),
        ),
        ("list credentials", Call::Query(Query::Credentials, Freshness::Stale)),
        ("list volumes", Call::Query(Query::Volumes, Freshness::Stale)),
    ];
    let state = state();
    let lines = calls.map(|(name, call)| {
        let allowed = roles().map(|role| {
            let is_allowed = authorize(&state, &caller(role), &mut call.clone()).is_ok();
            if is_allowed { "yes" } else { "no" }
        });
        format!("{name}: {}", allowed.join(" "))
    });
    expect![[r#"
        open a session: yes yes yes
        write disk: yes yes yes
        write logs: yes yes no
        read logs: yes yes yes
        grow disk: yes yes no
        resize disk on request: yes yes yes
        create a volume: yes yes no
        delete disk: yes no no
        revoke credentials: yes no no
        pretend to be a daemon: no no no
        list credentials: yes yes no
        list volumes: yes yes yes"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn a_viewer_changes_nothing_and_automation_changes_only_volumes() {
    let calls = [
        (Call::Query(Query::Audit, Freshness::Stale), [true, true]),
        (
            Call::Query(Query::RecordsAbout(Table::Secrets, volume(1)), Freshness::Stale),
            [false, false],
        ),
        (Call::Query(Query::Record(Table::Secrets, "s".into()), Freshness::Stale), [false, false]),
        (
            execute(Command::OpenSession { owner: "host".into(), ttl_ms: 1000, origin: None }),
            [false, true],
        ),
        (execute(fixtures::create("new")), [false, true]),
        (execute(Command::DeleteVolume { volume: volume(1), force: true }), [false, true]),
        (execute(Command::PurgeVolume(volume(1))), [false, true]),
        (execute(Command::SetVotersMax(3)), [false, false]),
        (execute(Command::RevokeCredentials(ID)), [false, false]),
    ];
    let state = state();
    for (call, expected) in calls {
        let allows = |role| authorize(&state, &caller(role), &mut call.clone()).is_ok();
        assert_eq!([Role::Viewer, Role::Automation].map(allows), expected, "{call:?}");
    }
}

#[test]
fn a_viewer_gets_no_key_against_which_to_try_passphrases() {
    let state = state();
    let is_shown = |role| {
        let mut answer = state.answer(&Query::VolumeByName("disk".to_owned()));
        let Answer::Volume { volume: Some(volume), .. } = &mut answer else { panic!() };
        volume.key = Some(fixtures::key(9));
        hide(&caller(role), &mut answer);
        let Answer::Volume { volume: Some(volume), .. } = answer else { panic!() };
        volume.key.unwrap() == fixtures::key(9)
    };
    assert_eq!([Role::Viewer, Role::Operator].map(is_shown), [false, true]);
}

#[test]
fn clients_end_only_their_own_sessions() {
    let mut state = state();
    let client = caller(Role::Client(BTreeMap::new()));
    let mut open = |caller: &Caller| {
        let mut call =
            execute(Command::OpenSession { owner: "host".into(), ttl_ms: 1000, origin: None });
        authorize(&state, caller, &mut call).unwrap();
        let Call::Execute(_, command, None, _) = call else { panic!("{call:?}") };
        match state.apply(command).0.unwrap().outcome {
            crate::model::Outcome::Session(session) => session,
            other => panic!("{other:?}"),
        }
    };
    let (own, foreign) = (open(&client), open(&caller(Role::Admin)));
    let close = |session| authorize(&state, &client, &mut execute(Command::CloseSession(session)));
    assert!(close(own).is_ok());
    assert!(close(foreign).is_err());
}

#[test]
fn forbidden_volumes_do_not_exist() {
    let state = state();
    let client = caller(Role::Client([(2, Access::Read)].into()));
    let ask = |query| {
        let mut answer = state.answer(&query);
        hide(&client, &mut answer);
        match answer {
            Answer::Volume { volume, .. } => volume.map_or("none".to_owned(), |it| it.name),
            Answer::Volumes { volumes, .. } => {
                volumes.into_iter().map(|it| it.name).collect::<Vec<_>>().join(" ")
            }
            other => panic!("{other:?}"),
        }
    };
    let by_name = |name: &str| ask(Query::VolumeByName(name.to_owned()));
    assert_eq!([by_name("disk"), by_name("logs")], ["none", "logs"]);
    assert_eq!(ask(Query::Volumes), "logs");
    let events = [1, 2].map(|id| Event::VolumeDeleted(volume(id))).to_vec();
    let mut item = WatchItem::Events { revision: state.revision(), events };
    hide_from_watch(&client, &mut item);
    let WatchItem::Events { events, .. } = item else { panic!("{item:?}") };
    assert_eq!(events, [Event::VolumeDeleted(volume(2))]);
}

#[test]
fn tokens_are_dated_by_the_daemon() {
    let token = crate::model::TokenId(ID);
    let token = Token { id: token, created_ms: 5, expires_ms: 15, uses: 1 };
    let mut call = execute(Command::CreateToken(token));
    authorize(&state(), &caller(Role::Admin), &mut call).unwrap();
    let Call::Execute(_, Command::CreateToken(token), ..) = call else { panic!("{call:?}") };
    assert!(token.created_ms >= 1_767_225_600_000, "{token:?}");
    assert_eq!(token.expires_ms - token.created_ms, 10);
}

#[test]
fn revoked_credentials_are_good_for_nothing() {
    let mut state = state();
    let admin = caller(Role::Admin);
    let (_, user) = admin.user.as_deref().unwrap().clone();
    let credentials = IssuedCredentials {
        id: ID,
        user,
        created_ms: 0,
        expires_ms: 1,
        is_revoked: false,
        authority: None,
    };
    state.apply(Command::AddCredentials(credentials)).0.unwrap();
    let replica = Replica::default();
    replica.update(|machine| machine.state = state);
    assert!(check(&replica, Some(&admin), Privilege::Admin).is_ok());
    assert!(check(&replica, Some(&admin), Privilege::Peer).is_err());
    replica.update(|machine| machine.state.apply(Command::RevokeCredentials(ID)).0.unwrap());
    let status = check(&replica, Some(&admin), Privilege::Any).unwrap_err();
    assert_eq!(status.message(), "the credentials of admin/ann were revoked");
    assert!(check(&replica, None, Privilege::Peer).is_ok(), "daemons have no user");
}

#[test]
fn changes_are_described() {
    let state = state();
    let describe = |command| {
        let entry = admit(&state, &caller(Role::Admin), &mut { command });
        entry.map_or("-".to_owned(), |entry| entry.change)
    };
    let lines = [
        describe(Command::DeleteVolume { volume: volume(1), force: true }),
        describe(Command::DeleteVolume { volume: volume(5), force: true }),
        describe(Command::AskWriters { volumes: vec![volume(1), volume(2)], task: Task::Flatten }),
        describe(Command::DeleteSnapshot {
            volume: volume(1),
            snapshot: SnapshotId(3),
            force: false,
        }),
        describe(Command::CommitFlattened { volume: volume(1), epoch: Epoch(1), request: None }),
        describe(Command::CloseSession(SessionId(1))),
    ];
    expect![[r#"
        delete volume disk
        delete volume with ID 5
        flatten volume disk, logs
        delete snapshot disk@3
        flatten volume disk
        -"#]]
    .assert_eq(&lines.join("\n"));
}

/// Adds credentials with a duty, and returns their user as daemons see it.
fn with_duty(state: &mut State, id: u128, name: &str, duty: Duty) -> Caller {
    let user = User::new(Name::from_text(name), Role::Client(BTreeMap::new()));
    let id = Uuid::from_u128(id);
    let issued = IssuedCredentials {
        id,
        user: User { duty: Some(duty), ..user.clone() },
        created_ms: 0,
        expires_ms: 1,
        is_revoked: false,
        authority: None,
    };
    state.apply(Command::AddCredentials(issued)).0.unwrap();
    Caller { user: Some(Arc::new((id, user))), address: [10, 0, 0, 1].into() }
}

fn provision(source: Option<(VolumeId, SnapshotId)>) -> Command {
    let (name, settings) = ("claim".to_owned(), Vec::new());
    Command::Provision(Box::new(crate::model::Provision {
        name,
        size: 1,
        spec: None,
        source,
        settings,
        tenancy: None,
        as_of: None,
        key: None,
    }))
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of the commands")]
fn a_controller_has_only_the_volumes_of_its_name() {
    let mut state = state();
    let duties = [
        ("k8s", Duty::Controller),
        ("k8s", Duty::Controller),
        ("other", Duty::Controller),
        ("k8s", Duty::Node),
        ("k8s", Duty::Guest),
    ];
    let callers: Vec<_> =
        (1..).zip(duties).map(|(id, (name, duty))| with_duty(&mut state, id, name, duty)).collect();
    let mut call = execute(provision(None));
    authorize(&state, &with_stored_rights(&state, &callers[0]), &mut call).unwrap();
    let Call::Execute(_, command, ..) = call else { panic!("{call:?}") };
    state.apply(command).0.unwrap();

    let tenancy = state.find_volume(volume(3)).unwrap().tenancy.clone().unwrap();
    let evict = |id| Command::EvictWriter { volume: volume(id), epoch: Default::default() };
    let retire = |id| Command::RetireVolume { volume: volume(id), kept: [].into(), now_ms: 0 };
    let set = |id, setting| Command::ChangeVolume { volume: volume(id), settings: vec![setting] };
    let commands = [
        ("create", provision(None)),
        ("clone its own", provision(Some((volume(3), SnapshotId(1))))),
        ("clone disk", provision(Some((volume(1), SnapshotId(1))))),
        (
            "grow its own",
            Command::ResizeVolume { volume: volume(3), epoch: None, size: 2, request: None },
        ),
        ("limit its own", set(3, VolumeSetting::Iops(1))),
        ("limit disk", set(1, VolumeSetting::Iops(1))),
        ("label its own", set(3, VolumeSetting::Label("namespace".into(), "other".into()))),
        ("change its copies", set(3, VolumeSetting::Copies(Some(1)))),
        ("evict from its own", evict(3)),
        ("evict from disk", evict(1)),
        ("take disk", Command::SetTenancy { volume: volume(1), tenancy }),
        ("delete its own", retire(3)),
        ("delete disk", retire(1)),
        ("revoke the guest", Command::RevokeCredentials(Uuid::from_u128(5))),
        ("revoke the node", Command::RevokeCredentials(Uuid::from_u128(4))),
    ];
    let lines = commands.map(|(name, command)| {
        let may = |it: &Caller| {
            authorize(&state, &with_stored_rights(&state, it), &mut execute(command.clone()))
                .is_ok()
        };
        let allowed: Vec<_> = callers.iter().map(|it| if may(it) { "yes" } else { "no" }).collect();
        format!("{name}: {}", allowed.join(" "))
    });
    expect![[r#"
        create: yes yes yes no no
        clone its own: yes yes no no no
        clone disk: no no no no no
        grow its own: yes yes no no no
        limit its own: yes yes no no no
        limit disk: no no no no no
        label its own: no no no no no
        change its copies: no no no no no
        evict from its own: yes yes no no no
        evict from disk: no no no no no
        take disk: no no no no no
        delete its own: yes yes no no no
        delete disk: no no no no no
        revoke the guest: no no no no yes
        revoke the node: no no no no no"#]]
    .assert_eq(&lines.join("\n"));

    let sees_ticket = |caller: &Caller| {
        let mut answer = state.answer(&Query::VolumesFrom(volume(3)));
        hide(&with_stored_rights(&state, caller), &mut answer);
        let Answer::VolumePage { volumes, .. } = answer else { panic!("{answer:?}") };
        volumes.first().map(|it| !it.tenancy.as_ref().unwrap().ticket.is_nil())
    };
    let reader = caller(Role::Client([(3, Access::Read)].into()));
    assert_eq!(
        [&callers[1], &callers[2], &reader].map(sees_ticket),
        [Some(true), None, Some(false)]
    );
}

#[test]
fn only_admins_give_up_data() {
    let allowed = |call: Call| {
        roles().map(|role| authorize(&state(), &caller(role), &mut call.clone()).is_ok())
    };
    let request = RequestId { client: ID, sequence: 1 };
    let give_up = Command::RemovePeer(fixtures::peer_id(1));
    for (force, operator) in [(Force::LoseCopies, true), (Force::LoseData, false)] {
        let change = Call::Execute(request, give_up.clone(), None, Some(force));
        let dry_run =
            Call::DryRun(request, Box::new(DryRun::Command(give_up.clone())), Some(force));
        assert_eq!([allowed(change), allowed(dry_run)], [[true, operator, false]; 2]);
    }
}

#[test]
fn an_objection_names_only_volumes_that_the_caller_sees() {
    let objection = |id| Objection {
        kind: ObjectionKind::Unsafe,
        overruled_by: None,
        reason: format!("this would stop volume {id}"),
        advice: String::new(),
        volumes: vec![volume(id)],
    };
    let mut reply = Reply::Objections(Ok(vec![objection(1), objection(2)]));
    hide_from_reply(&caller(Role::Client([(1, Access::Write)].into())), &mut reply);
    let Reply::Objections(Ok(shown)) = reply else { panic!() };
    assert_eq!(shown[0], objection(1));
    assert_eq!((shown[1].volumes.len(), shown[1].reason.contains('2')), (0, false));
}
