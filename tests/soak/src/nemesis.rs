//! Injects faults into the group one after another. The seed determines their order and targets.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::runtime::Handle;
use torus_tests::{Random, Stopwatch};

use super::group::{DAEMONS, Group};
use super::record::Record;

/// Number of answers that shows that the group has recovered.
const RECOVERED_ANSWERS: u64 = 60;
const RECOVERY_BOUND: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A leader that was paused for this long must have been replaced.
const ELECTION_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Fault {
    KillLeader,
    KillFollower,
    KillTwo,
    KillAll,
    /// A partition in two sides, usually with the leader on the smaller one.
    Partition,
    /// Packets are lost in one direction: from the leader to the others, or from the others to the
    /// leader.
    OneWay,
    /// Only the connection between two members is cut.
    CutPair,
    PauseLeader,
    PauseFollower,
    SlowLeaderDisk,
    SlowFollowerDisk,
    ReplaceFollower,
    ReplaceLeader,
    TransferLeader,
}

impl Fault {
    pub(super) const ALL: [Self; 14] = [
        Self::KillLeader,
        Self::KillFollower,
        Self::KillTwo,
        Self::KillAll,
        Self::Partition,
        Self::OneWay,
        Self::CutPair,
        Self::PauseLeader,
        Self::PauseFollower,
        Self::SlowLeaderDisk,
        Self::SlowFollowerDisk,
        Self::ReplaceFollower,
        Self::ReplaceLeader,
        Self::TransferLeader,
    ];

    /// Whether it needs network namespaces.
    pub(super) fn needs_network(self) -> bool {
        matches!(self, Self::Partition | Self::OneWay | Self::CutPair)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The injected faults and evidence that they had an effect.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultReport {
    pub(super) faults: BTreeMap<Fault, u64>,
    /// Packets dropped by partitions, and delayed syncs.
    pub(super) dropped: u64,
    pub(super) delayed: u64,
    /// Snapshots that were sent to new members, which cannot have made one themselves so soon.
    pub(super) installed: u64,
    /// Answers that clients got during faults.
    pub(super) answered_during: u64,
    pub(super) longest_pause: Duration,
    /// Faults that could not be injected, for example because there was no leader.
    pub(super) missed: Vec<String>,
    /// Set if clients got no answers although all faults were removed. The run ends then.
    pub(super) stuck: Option<String>,
}

pub(super) struct Nemesis<'a> {
    pub(super) handle: Handle,
    pub(super) group: &'a mut Group,
    pub(super) record: &'a Record,
    pub(super) random: Random,
    /// Duration of a fault in ms.
    pub(super) lasts: std::ops::Range<u64>,
    pub(super) results: FaultReport,
}

impl Nemesis<'_> {
    /// Injects this fault once, removes it, and waits until clients get answers again.
    pub(super) fn inject(&mut self, fault: Fault) {
        let lasts = Duration::from_millis(self.random.within(self.lasts.clone()));
        self.inject_for(fault, lasts);
    }

    pub(super) fn inject_for(&mut self, fault: Fault, lasts: Duration) {
        if self.results.stuck.is_some() {
            return;
        }
        let before = self.record.answered();
        let watch = Stopwatch::start();
        let (done, resumed) = match self.begin(fault) {
            Ok(effect) => {
                self.wait(lasts);
                // The effect can only be observed while the fault lasts.
                (effect.check(self.group, lasts), effect)
            }
            Err(why) => (Err(why), Effect::None),
        };
        if matches!(resumed, Effect::Paused { .. }) {
            self.results.longest_pause = self.results.longest_pause.max(watch.elapsed());
        }
        self.results.answered_during += self.record.answered() - before;
        let (dropped, delayed) = self.group.heal();
        self.results.dropped += dropped;
        self.results.delayed += delayed;
        let done = done.and_then(|()| match resumed {
            Effect::Cut if dropped == 0 => Err("no packet was dropped".to_owned()),
            Effect::Slow if delayed == 0 => Err("no sync was delayed".to_owned()),
            _ => Ok(()),
        });
        match done {
            Ok(()) => *self.results.faults.entry(fault).or_default() += 1,
            Err(why) => self.results.missed.push(format!("{fault}: {why}")),
        }
        self.recover(fault);
    }

    /// Waits until clients get answers again. If they do not, the run fails.
    fn recover(&mut self, fault: Fault) {
        let (from, watch) = (self.record.answered(), Stopwatch::start());
        while self.results.stuck.is_none() {
            let answered = self.record.answered() - from;
            if answered >= RECOVERED_ANSWERS {
                return;
            }
            if watch.elapsed() > RECOVERY_BOUND {
                self.results.stuck = Some(format!(
                    "{answered} answers in {RECOVERY_BOUND:?} after {fault} was healed"
                ));
            }
            self.wait(POLL_INTERVAL);
        }
    }

    fn begin(&mut self, fault: Fault) -> Result<Effect, String> {
        let leader = self.group.leader().ok_or("nobody led")?;
        let followers: Vec<usize> = (0..DAEMONS).filter(|host| *host != leader).collect();
        let follower = followers[self.below(followers.len())];
        let term = self.group.status().map_or(0, |status| status.term);
        match fault {
            Fault::KillLeader => self.group.kill9(leader),
            Fault::KillFollower => self.group.kill9(follower),
            Fault::KillTwo => {
                self.group.kill9(leader);
                self.group.kill9(follower);
            }
            Fault::KillAll => (0..DAEMONS).for_each(|host| self.group.kill9(host)),
            Fault::Partition => return self.partition(leader, &followers),
            Fault::OneWay => return self.cut_one_way(leader, &followers),
            Fault::CutPair => {
                let other = if self.random.within(0..2) == 0 { leader } else { followers[0] };
                let one = followers.iter().find(|host| **host != other).copied().unwrap_or(leader);
                self.block_from(one, &[other])?;
                self.block_from(other, &[one])?;
                return Ok(Effect::Cut);
            }
            Fault::PauseLeader => {
                self.group.pause(leader);
                return Ok(Effect::Paused { led_in: Some(term) });
            }
            Fault::PauseFollower => {
                self.group.pause(follower);
                return Ok(Effect::Paused { led_in: None });
            }
            Fault::SlowLeaderDisk | Fault::SlowFollowerDisk => {
                let slow = if fault == Fault::SlowLeaderDisk { leader } else { follower };
                let delay = Duration::from_millis(self.random.within(20..400));
                self.group.slow_disk(slow, delay);
                return Ok(Effect::Slow);
            }
            Fault::ReplaceFollower | Fault::ReplaceLeader => {
                let gone = if fault == Fault::ReplaceLeader { leader } else { follower };
                self.group.replace(gone)?;
                self.group.wait_for_voters(DAEMONS)?;
                self.results.installed += u64::from(self.group.has_snapshot(gone));
            }
            Fault::TransferLeader => {
                self.group.transfer_leader()?;
                return Ok(Effect::Transferred { in_term: term });
            }
        }
        Ok(Effect::None)
    }

    fn partition(&mut self, leader: usize, followers: &[usize]) -> Result<Effect, String> {
        let mut hosts = self.shuffled(followers);
        // Sometimes the leader keeps its majority.
        let place = if self.random.within(0..4) == 0 { hosts.len() } else { 0 };
        hosts.insert(place, leader);
        let (small, large) = hosts.split_at(self.below(2) + 1);
        for host in small {
            self.block_from(*host, large)?;
        }
        for host in large {
            self.block_from(*host, small)?;
        }
        Ok(Effect::Cut)
    }

    fn cut_one_way(&mut self, leader: usize, followers: &[usize]) -> Result<Effect, String> {
        if self.random.within(0..2) == 0 {
            self.block_from(leader, followers)?;
        } else {
            for host in followers {
                self.block_from(*host, &[leader])?;
            }
        }
        Ok(Effect::Cut)
    }

    fn block_from(&self, host: usize, others: &[usize]) -> Result<(), String> {
        let network = self.group.network.as_ref().ok_or("there is no network to cut")?;
        network.block_from(host, others)
    }

    pub(super) fn shuffled<T: Copy>(&mut self, items: &[T]) -> Vec<T> {
        let mut items = items.to_vec();
        for end in (1..items.len()).rev() {
            items.swap(end, self.below(end + 1));
        }
        items
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.within(0..bound as u64)).unwrap_or(0)
    }

    /// Waits while the fault lasts.
    fn wait(&self, time: Duration) {
        self.handle.block_on(async { tokio::time::sleep(time).await });
    }
}

/// What a fault should have caused, if that can be observed.
#[derive(Clone, Copy, Debug)]
enum Effect {
    None,
    Cut,
    Slow,
    /// The term in which the paused member was leader, if it was.
    Paused {
        led_in: Option<u64>,
    },
    Transferred {
        in_term: u64,
    },
}

impl Effect {
    fn check(self, group: &Group, lasts: Duration) -> Result<(), String> {
        // A new leader must have been elected since.
        let term = match self {
            Self::Paused { led_in: Some(term) } if lasts >= ELECTION_TIME => term,
            Self::Transferred { in_term } => in_term,
            _ => return Ok(()),
        };
        let now = group.status().map_or(0, |status| status.term);
        if now > term { Ok(()) } else { Err(format!("term {now} behind {term}")) }
    }
}
