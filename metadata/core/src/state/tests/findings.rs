//! The cut of a log whose end is in doubt.

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex};

use super::feeds::{VOLUME, apply};
use super::script::{parse, prepared};
use crate::model::{Census, Command, FeatureLevel, Findings, LogPosition, LostLog, Refusal};
use crate::model::{Disconnect, SessionId, SessionOrigin, WriterId};
use crate::state::State;

const CUT: Command = Command::CutLog(VOLUME);

/// Its log is in the blocks 0 to 3 of generation 1.
fn state() -> State {
    let script = "create v 4096
        open alice 1000
        lock 1 3
        reserve 1 1 9
        window 1 1 1 1 0 4
        head 1 1 2 1 0 0";
    State { level: FeatureLevel::OWN, ..prepared(script) }
}

const END: LogPosition = LogPosition { inode: INodeIndex(1), block: BlockIndex(4), offset: 0 };

fn census(end_in_doubt: Option<LogPosition>) -> Command {
    let census = Census { end_in_doubt, ..Census::default() };
    Command::RecordFindings(vec![(VOLUME, Findings { census, ..Findings::default() })])
}

fn may_cut(state: &State, inode: u64, index: u64) -> bool {
    let (inode, index) = (INodeIndex(inode), BlockIndex(index));
    let block = BlockRef { volume: VOLUME, kind: BlockKind::Data, inode, index };
    state.volumes[&VOLUME].may_cut_log_in(&block)
}

#[test]
fn only_a_log_whose_end_is_in_doubt_can_be_cut() {
    let state = &mut state();
    apply(state, census(None)).unwrap();
    assert!(matches!(apply(state, CUT), Err(Refusal::EndNotInDoubt { .. })));
    apply(state, census(Some(END))).unwrap();
    assert!(!may_cut(state, 1, 0));
    apply(state, CUT).unwrap();
    apply(state, census(None)).unwrap();
    assert!(may_cut(state, 1, 0));
    assert_eq!(state.volumes[&VOLUME].loss().unwrap().log, Some(LostLog::Cut));
}

#[test]
fn a_cut_covers_no_later_window() {
    let state = &mut state();
    for command in [census(Some(END)), CUT, census(None), CUT, parse("window 1 1 1 1 4 4")] {
        apply(state, command).unwrap();
    }
    let blocks = [(1, 3), (1, 4), (3, 0)];
    assert_eq!(blocks.map(|(inode, index)| may_cut(state, inode, index)), [true, false, false]);
    assert!(matches!(apply(state, CUT), Err(Refusal::EndNotInDoubt { .. })));
}

#[test]
fn older_members_get_no_census_with_a_doubt() {
    let levels = [census(None), census(Some(END))].map(|command| command.level());
    assert_eq!(levels, [FeatureLevel::STATES, FeatureLevel::CUT_LOG]);
}

#[test]
fn a_doubt_ends_when_the_log_has_moved_on() {
    let state = &mut state();
    for command in [census(Some(END)), parse("window 1 1 1 1 4 4")] {
        apply(state, command).unwrap();
    }
    assert!(matches!(apply(state, CUT), Err(Refusal::EndNotInDoubt { .. })));
}

/// Opens a session, and locks the volume with a journal.
fn serve(state: &mut State, owner: &str, origin: SessionOrigin) -> SessionId {
    let open = Command::OpenSession { owner: owner.to_owned(), ttl_ms: 1000, origin: Some(origin) };
    apply(state, open).unwrap();
    let (session, former) = (SessionId(state.revision.0), Some(state.volumes[&VOLUME].epoch));
    let writer = Some(WriterId(7));
    apply(
        state,
        Command::LockPlacedVolume { volume: VOLUME, session, writer, former, level: None },
    )
    .unwrap();
    session
}

fn lost(state: &State) -> Option<(&str, Disconnect)> {
    state.volumes[&VOLUME].lost_client.as_ref().map(|it| (&*it.owner, it.cause))
}

#[test]
fn a_client_that_does_not_close_its_volume_is_remembered_until_another_serves_it() {
    let (client, job) =
        (SessionOrigin::default(), SessionOrigin { credentials: None, is_job: true });
    let state = &mut State { level: FeatureLevel::OWN, ..prepared("create v 4096") };
    let session = serve(state, "clean", client);
    apply(state, Command::CloseSession(session)).unwrap();
    assert_eq!(lost(state), None);
    for (owner, origin) in [("frozen", client), ("recovery", job)] {
        let session = serve(state, owner, origin);
        apply(state, Command::ExpireSessions(vec![session])).unwrap();
        assert_eq!(lost(state), Some(("frozen", Disconnect::Expired)));
    }
    serve(state, "next", client);
    assert_eq!(lost(state), None);
    let epoch = state.volumes[&VOLUME].epoch;
    apply(state, Command::EvictWriter { volume: VOLUME, epoch }).unwrap();
    assert_eq!(lost(state), Some(("next", Disconnect::Evicted)));
    apply(state, Command::ForgetClient(VOLUME)).unwrap();
    assert_eq!(lost(state), None);
}

#[test]
fn a_volume_that_another_client_shares_has_lost_none() {
    let state = &mut State { level: FeatureLevel::OWN, ..prepared("create v 4096") };
    let sessions = ["first", "second"].map(|owner| {
        let session = serve(state, owner, SessionOrigin::default());
        apply(state, Command::ShareVolume { volume: VOLUME, session }).unwrap();
        session
    });
    for (session, expected) in
        sessions.into_iter().zip([None, Some(("second", Disconnect::Expired))])
    {
        apply(state, Command::ExpireSessions(vec![session])).unwrap();
        assert_eq!(lost(state), expected);
    }
}

#[test]
fn older_members_know_no_lost_clients() {
    let state = &mut State { level: FeatureLevel(10), ..prepared("create v 4096") };
    let session = serve(state, "frozen", SessionOrigin::default());
    assert_eq!(state.sessions[&session].origin, None);
    apply(state, Command::ExpireSessions(vec![session])).unwrap();
    assert_eq!(lost(state), None);
}
