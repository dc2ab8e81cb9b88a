//! A model of one object of the metadata service: its state, and which answers it allows.
//!
//! Pure. An object is a register (the size of a volume), a counter (its INode indexes), the ring
//! (changed by compare-and-swap), or a lock with its epoch and the value that it protects.

/// A client's request for one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Read,
    /// Writes a register.
    Write(u64),
    /// Reserves this many numbers of a counter.
    Add(u64),
    /// Replaces version `version - 1` of the ring by one with this weight.
    Swap {
        version: u64,
        weight: u64,
    },
    Lock {
        session: u64,
    },
    /// Takes a lock again that the session had in this epoch.
    Relock {
        session: u64,
        epoch: u64,
    },
    Unlock {
        epoch: u64,
    },
    WriteUnder {
        epoch: u64,
        value: u64,
    },
    /// Reserves this many numbers, counted by the value that the lock protects.
    AddUnder {
        epoch: u64,
        count: u64,
    },
    /// The end of a session, which frees its lock. The service may end a session at any time after
    /// the call, or never.
    End {
        session: u64,
    },
}

/// The answer to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Done,
    /// The value of a register or a counter.
    Value(u64),
    /// The first number that was reserved.
    First(u64),
    Ring {
        version: u64,
        weight: u64,
    },
    /// The swap was refused, as the ring has this version.
    RingIsAt(u64),
    Granted {
        epoch: u64,
    },
    HeldBy {
        session: u64,
    },
    /// Held by another session.
    InUse,
    NoSession,
    Stale {
        current: u64,
    },
    Lock(LockState),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LockState {
    pub epoch: u64,
    pub holder: Option<u64>,
    pub value: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum State {
    Register(u64),
    Counter(u64),
    Ring { version: u64, weight: u64 },
    Lock(LockState),
}

impl State {
    /// The state after an operation with this answer, or `None` if the answer is not allowed in
    /// this state. Without an answer: the state after its effect; a search may also assume that it
    /// had none.
    pub fn step(&self, input: &Input, output: Option<&Output>) -> Option<State> {
        match self {
            Self::Register(value) => register(*value, input, output).map(Self::Register),
            Self::Counter(value) => counter(*value, input, output).map(Self::Counter),
            Self::Ring { version, weight } => {
                let (version, weight) = ring(*version, *weight, input, output)?;
                Some(Self::Ring { version, weight })
            }
            Self::Lock(lock) => {
                let next = lock_step(lock, input, output)?;
                (output.is_some() || next != *lock).then_some(Self::Lock(next))
            }
        }
    }
}

/// After an election, epochs and INode indexes skip ahead by a multiple of this, which no call shows.
pub const SKIP: u64 = 1 << 20;

fn is_same(one: u64, other: u64) -> bool {
    one.abs_diff(other).is_multiple_of(SKIP)
}

fn register(value: u64, input: &Input, output: Option<&Output>) -> Option<u64> {
    match (input, output) {
        (Input::Read, Some(Output::Value(seen))) => (*seen == value).then_some(value),
        (Input::Write(new), Some(Output::Done) | None) => Some(*new),
        _ => None,
    }
}

fn counter(value: u64, input: &Input, output: Option<&Output>) -> Option<u64> {
    match (input, output) {
        (Input::Read, Some(Output::Value(seen))) => is_same(*seen, value).then_some(value),
        (Input::Add(count), Some(Output::First(first))) => {
            is_same(*first, value + 1).then_some(value + count)
        }
        (Input::Add(count), None) => Some(value + count),
        _ => None,
    }
}

fn ring(version: u64, weight: u64, input: &Input, output: Option<&Output>) -> Option<(u64, u64)> {
    match (input, output) {
        (Input::Read, Some(seen)) => {
            (*seen == Output::Ring { version, weight }).then_some((version, weight))
        }
        (Input::Swap { version: new, weight: put }, Some(Output::Done) | None) => {
            (*new == version + 1).then_some((*new, *put))
        }
        (Input::Swap { version: new, .. }, Some(Output::RingIsAt(current))) => {
            (*current == version && *new != version + 1).then_some((version, weight))
        }
        _ => None,
    }
}

fn lock_step(lock: &LockState, input: &Input, output: Option<&Output>) -> Option<LockState> {
    let same = || lock.clone();
    let is_free_for = |session| lock.holder.is_none_or(|holder| holder == session);
    let is_current = |epoch: &u64| is_same(*epoch, lock.epoch);
    let stale = |epoch: &u64, current: &u64| is_current(current) && !is_current(epoch);
    match (input, output) {
        (Input::Read, Some(Output::Lock(seen))) => {
            let fits = (seen.holder, seen.value) == (lock.holder, lock.value);
            (fits && is_current(&seen.epoch)).then(same)
        }
        (Input::Lock { session }, Some(Output::Granted { epoch })) => {
            let granted = is_free_for(*session) && *epoch > lock.epoch && is_current(&(epoch - 1));
            granted.then(|| LockState { epoch: *epoch, holder: Some(*session), ..same() })
        }
        (Input::Lock { session }, None) => is_free_for(*session).then(|| LockState {
            epoch: lock.epoch + 1,
            holder: Some(*session),
            ..same()
        }),
        (Input::Lock { session }, Some(Output::HeldBy { session: holder })) => {
            (lock.holder == Some(*holder) && holder != session).then(same)
        }
        (Input::Lock { session } | Input::Relock { session, .. }, Some(Output::InUse)) => {
            (!is_free_for(*session)).then(same)
        }
        (Input::Lock { session } | Input::Relock { session, .. }, Some(Output::NoSession)) => {
            (lock.holder != Some(*session)).then(same)
        }
        (Input::Relock { session, epoch }, Some(Output::Done) | None) => {
            let granted = is_current(epoch) && is_free_for(*session);
            granted.then(|| LockState { holder: Some(*session), ..same() })
        }
        (Input::Unlock { epoch }, Some(Output::Done) | None) => {
            is_current(epoch).then(|| LockState { holder: None, ..same() })
        }
        (Input::WriteUnder { epoch, value }, Some(Output::Done) | None) => {
            is_current(epoch).then(|| LockState { value: *value, ..same() })
        }
        (Input::AddUnder { epoch, count }, Some(Output::First(_)) | None) => {
            let fits = output.is_none_or(|first| *first == Output::First(lock.value + 1));
            (is_current(epoch) && fits).then(|| LockState { value: lock.value + count, ..same() })
        }
        (
            Input::Unlock { epoch }
            | Input::Relock { epoch, .. }
            | Input::WriteUnder { epoch, .. }
            | Input::AddUnder { epoch, .. },
            Some(Output::Stale { current }),
        ) => stale(epoch, current).then(same),
        (Input::End { session }, Some(Output::Done) | None) => {
            let holder = lock.holder.filter(|holder| holder != session);
            Some(LockState { holder, ..same() })
        }
        _ => None,
    }
}
