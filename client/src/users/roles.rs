//! Writes `docs/reference/roles.md` from the functions that decide what a user may do.

use expect_test::expect_file;
use torus_backup::{BackupRequest, Choice};
use torus_blockstore::{Epoch, VolumeId};
use torus_dial::{Access, Name, Quota, Role, User};
use torus_metadata::access::may_execute;
use torus_metadata::{
    Command, FeatureLevel, SessionId, SnapshotId, State, Task, VolumeSetting, fixtures,
};
use uuid::Uuid;

const HEAD: &str = "# Roles

What each [role](../security.md#add-a-user-or-a-client) may do. The four kinds of clients \
may do it only with their own volumes:
*reader* and *writer* have `--volume V:ro` and `V:rw`, *backup* has `--role backup`, \
and *creator* has made the volume under its `--max-size`.
Only admins may delete the backups of another cluster.

This table comes from the code: `UPDATE_EXPECT=1 make unit CRATE=client TESTS=roles` writes it.

";

fn users() -> [(&'static str, User); 8] {
    let user = |role| User::new(Name::from_text("ann"), role);
    let client = |access| user(Role::Client([(1, access)].into()));
    let quota = Some(Quota { max_size: 0, created: [1].into() });
    [
        ("viewer", user(Role::Viewer)),
        ("reader", client(Access::Read)),
        ("writer", client(Access::Write)),
        ("backup", User { backs_up: [1].into(), ..client(Access::Read) }),
        ("creator", User { quota, ..user(Role::Client([].into())) }),
        ("operator", user(Role::Operator)),
        ("automation", user(Role::Automation)),
        ("admin", user(Role::Admin)),
    ]
}

fn commands(volume: VolumeId) -> Vec<(&'static str, Command)> {
    let (snapshot, session) = (SnapshotId(1), SessionId(1));
    let set = |setting| Command::ChangeVolume { volume, settings: vec![setting] };
    let ask = |task| Command::AskWriters { volumes: vec![volume], task };
    let protect = |is_protected| Command::ProtectSnapshot { volume, snapshot, is_protected };
    vec![
        ("read a snapshot", Command::PinSnapshot { volume, snapshot, session }),
        ("write a volume", Command::LockVolume { volume, session, writer: None, former: None }),
        ("take a snapshot", ask(Task::Snapshot { name: String::new(), created_ms: 0 })),
        ("delete a snapshot", Command::RetireSnapshot { volume, snapshot }),
        ("protect a snapshot", protect(true)),
        ("unprotect a snapshot", protect(false)),
        ("restore a snapshot", Command::RestoreSnapshot { volume, epoch: Epoch(1), snapshot }),
        ("create a volume", fixtures::create("new")),
        ("change labels", set(VolumeSetting::Label("a".to_owned(), "b".to_owned()))),
        ("lengthen a history", set(VolumeSetting::HistoryMs(7_200_000))),
        ("shorten a history, or turn it off", set(VolumeSetting::HistoryMs(0))),
        ("rewind a volume", Command::Rewind { volumes: Vec::new(), now: 0, keeps_size: None }),
        ("delete a volume", Command::DeleteVolume { volume, force: false }),
        ("purge the trash", Command::PurgeVolume(volume)),
        (
            "change the disks and the settings of the cluster",
            Command::SetRing(fixtures::ring(2, &[])),
        ),
        ("give up the data of a disk", Command::GiveUpPeer(fixtures::peer_id(1))),
        ("manage credentials and join tokens", Command::RevokeCredentials(Uuid::max())),
    ]
}

fn orders(volume: VolumeId) -> Vec<(&'static str, BackupRequest)> {
    let choice = || Choice { store: String::new(), names: Vec::new(), origin: None };
    let (name, volumes) = (String::new, || vec![volume]);
    let no_schedule = BackupRequest::SetSchedule {
        volumes: volumes(),
        store: None,
        schedule: None,
        day_start: None,
    };
    vec![
        ("list backups", BackupRequest::List(choice())),
        (
            "back up a volume",
            BackupRequest::BackUp { volumes: volumes(), store: name(), is_full: false },
        ),
        ("verify backups", BackupRequest::Verify(choice())),
        ("restore backups", BackupRequest::Restore { choice: choice(), name: None, rate: 0 }),
        ("delete backups", BackupRequest::Delete(choice())),
        ("change the schedules of a volume", no_schedule),
        (
            "promote or demote a mirror without a loss",
            BackupRequest::Promote { name: name(), force: false },
        ),
        ("manage stores, mirrors and default schedules", BackupRequest::RemoveStore(name())),
        ("import from a URL", BackupRequest::Probe(name())),
    ]
}

#[test]
fn the_documents_have_the_rights_of_all_roles() {
    let (mut state, volume) = (State::default(), VolumeId::new(1).unwrap());
    state.raise_level(FeatureLevel::OWN);
    let history =
        Command::ChangeVolume { volume, settings: vec![VolumeSetting::HistoryMs(3_600_000)] };
    for command in [fixtures::init(), fixtures::create("db"), history] {
        state.apply(command).0.unwrap();
    }
    let row = |what: &str, may: &dyn Fn(&User) -> bool| {
        let cells = users().map(|(_, user)| if may(&user) { "yes" } else { "–" });
        format!("| {what} | {} |\n", cells.join(" | "))
    };
    let names = users().map(|(name, _)| name);
    let mut text =
        format!("{HEAD}| | {} |\n|---|{}\n", names.join(" | "), "---|".repeat(names.len()));
    for (what, command) in commands(volume) {
        text += &row(what, &|user| may_execute(&state, Uuid::nil(), user, &command));
    }
    for (what, order) in orders(volume) {
        text += &row(what, &|user| order.needs().is_held_by(user));
    }
    expect_file!["../../../docs/reference/roles.md"].assert_eq(&text);
}
