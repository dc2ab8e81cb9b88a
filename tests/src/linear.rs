//! Checks whether the history of one object is linearizable, with Wing and Gong's search and Lowe's
//! cache of visited states, as Porcupine does.
//!
//! Pure. An operation can come next if no other remaining operation was answered before it was
//! called. The search places one operation after another, backtracks when an answer does not fit,
//! and visits each pair of (placed operations, state) only once. An operation without an answer may
//! be placed at any time after its call, or never.
//!
//! Two rules shorten the search without changing its result. An operation that reads only is placed
//! as soon as its answer fits. A write without an answer is left out if no read returned its value.
//!
//! A set of operations is stored as a 128-bit hash. A collision could make a correct history be
//! refused, but never a wrong one be accepted.

mod model;

use std::collections::HashSet;
use std::fmt;

use crate::history::Random;

pub use model::{Input, LockState, Output, SKIP, State};

/// The search gives up after visiting this many pairs.
const MAX_VISITED: usize = 20_000_000;

/// One operation of a client. Times only have to be ordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub client: u64,
    pub call: u64,
    pub input: Input,
    /// Time and content of the answer.
    pub answer: Option<(u64, Output)>,
}

impl Operation {
    /// Whether it never changes the state if its answer fits.
    fn is_read_only(&self) -> bool {
        match (&self.input, &self.answer) {
            (Input::Read, _) => true,
            (_, Some((_, output))) => matches!(
                output,
                Output::RingIsAt(_)
                    | Output::HeldBy { .. }
                    | Output::InUse
                    | Output::NoSession
                    | Output::Stale { .. }
            ),
            (_, None) => false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// The longest prefix that could be placed.
    Violation(Stuck),
    /// The search gave up.
    Undecided,
}

/// The longest prefix that could be placed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stuck {
    pub placed: usize,
    pub state: State,
    /// The answered operations of which one had to come next.
    pub next: Vec<Operation>,
}

impl fmt::Display for Stuck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "after {} operations the state is {:?}, and none of these fits:",
            self.placed, self.state
        )?;
        self.next.iter().try_for_each(|operation| writeln!(f, "  {operation:?}"))
    }
}

/// Searches an order of `operations` that starts in state `initial`.
pub fn check(initial: &State, operations: &[Operation]) -> Verdict {
    Search::new(operations).run(initial)
}

/// The values of registers and locks that were read.
fn seen_values(answered: &[&Operation]) -> HashSet<u64> {
    let value = |operation: &&Operation| match operation.answer {
        Some((_, Output::Value(value))) => Some(value),
        Some((_, Output::Lock(ref lock))) => Some(lock.value),
        _ => None,
    };
    answered.iter().filter_map(value).collect()
}

struct Search<'a> {
    /// Operations with and without an answer, each in order of their calls.
    answered: Vec<&'a Operation>,
    open: Vec<&'a Operation>,
    /// Whether each operation is placed: first those with an answer, then the others.
    placed: Vec<bool>,
    hashes: Vec<u128>,
    /// The first operation with an answer that is not placed.
    first: usize,
    /// Number of placed operations with an answer.
    count: usize,
    placed_hash: u128,
}

/// One step of the search.
struct Frame {
    operation: Option<usize>,
    /// The operations that can come next, the most promising one last.
    candidates: Vec<(usize, State)>,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Operation]) -> Self {
        let mut sorted: Vec<&Operation> = operations.iter().collect();
        sorted.sort_by_key(|operation| operation.call);
        let (answered, mut open): (Vec<_>, Vec<_>) =
            sorted.into_iter().partition(|operation| operation.answer.is_some());
        let seen = seen_values(&answered);
        open.retain(|operation| match &operation.input {
            Input::Write(value) | Input::WriteUnder { value, .. } => seen.contains(value),
            _ => true,
        });
        let mut random = Random(operations.len() as u64);
        let mut hash = || u128::from(random.draw()) << 64 | u128::from(random.draw());
        let hashes = operations.iter().map(|_| hash()).collect();
        let placed = vec![false; operations.len()];
        Self { answered, open, placed, hashes, first: 0, count: 0, placed_hash: 0 }
    }

    fn run(mut self, initial: &State) -> Verdict {
        if self.answered.is_empty() {
            return Verdict::Linearizable;
        }
        let mut seen = HashSet::new();
        let mut stuck = Stuck { placed: 0, state: initial.clone(), next: self.frontier() };
        let candidates = self.candidates(initial);
        let mut frames = vec![Frame { operation: None, candidates }];
        while let Some(frame) = frames.last_mut() {
            let Some((operation, state)) = frame.candidates.pop() else {
                if let Some(operation) = frames.pop().and_then(|frame| frame.operation) {
                    self.undo(operation);
                }
                continue;
            };
            self.place(operation);
            if self.count == self.answered.len() {
                return Verdict::Linearizable;
            }
            if !seen.insert((self.placed_hash, state.clone())) {
                self.undo(operation);
                continue;
            }
            if seen.len() > MAX_VISITED {
                return Verdict::Undecided;
            }
            if self.count > stuck.placed {
                stuck = Stuck { placed: self.count, state: state.clone(), next: self.frontier() };
            }
            let candidates = self.candidates(&state);
            frames.push(Frame { operation: Some(operation), candidates });
        }
        Verdict::Violation(stuck)
    }

    /// The time of the first answer that is not placed yet. Operations that were called later
    /// cannot come next.
    fn bound(&self) -> u64 {
        let mut bound = u64::MAX;
        for (operation, placed) in self.answered.iter().zip(&self.placed).skip(self.first) {
            if operation.call > bound {
                break;
            }
            if let (false, Some((time, _))) = (placed, &operation.answer) {
                bound = bound.min(*time);
            }
        }
        bound
    }

    fn candidates(&self, state: &State) -> Vec<(usize, State)> {
        let bound = self.bound();
        let answered = self.answered.len();
        let mut candidates = Vec::new();
        // Operations without an answer are tried last.
        for (index, operation) in self.open.iter().enumerate() {
            if operation.call > bound {
                break;
            }
            if !self.placed[answered + index]
                && let Some(next) = state.step(&operation.input, None)
            {
                candidates.push((answered + index, next));
            }
        }
        let from = candidates.len();
        for (index, operation) in self.answered.iter().enumerate().skip(self.first) {
            if operation.call > bound {
                break;
            }
            let Some((_, output)) = operation.answer.as_ref().filter(|_| !self.placed[index])
            else {
                continue;
            };
            match state.step(&operation.input, Some(output)) {
                Some(next) if operation.is_read_only() => return vec![(index, next)],
                Some(next) => candidates.push((index, next)),
                None => {}
            }
        }
        candidates[from..].reverse();
        candidates
    }

    fn frontier(&self) -> Vec<Operation> {
        let bound = self.bound();
        let near = self.answered.iter().zip(&self.placed).skip(self.first);
        let near = near.take_while(|(operation, _)| operation.call <= bound);
        near.filter(|(_, placed)| !**placed).map(|(operation, _)| (*operation).clone()).collect()
    }

    fn place(&mut self, operation: usize) {
        self.placed[operation] = true;
        self.placed_hash ^= self.hashes[operation];
        if operation < self.answered.len() {
            self.count += 1;
            while self.first < self.answered.len() && self.placed[self.first] {
                self.first += 1;
            }
        }
    }

    fn undo(&mut self, operation: usize) {
        self.placed[operation] = false;
        self.placed_hash ^= self.hashes[operation];
        if operation < self.answered.len() {
            self.count -= 1;
            self.first = self.first.min(operation);
        }
    }
}
