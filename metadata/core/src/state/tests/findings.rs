//! The cut of a log whose end is in doubt.

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex};

use super::feeds::{VOLUME, apply};
use super::script::{parse, prepared};
use crate::model::{Census, Command, FeatureLevel, Findings, LogPosition, LostLog, Refusal};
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
