//! Sends a receiver the messages that are due, and decides when to try again. A [`Courier`] does the I/O.

use std::time::Duration;

use minicbor::{Decode, Encode};
use tokio::time::Instant;

use super::delivery::{DeliveryState, Entry, News, PAUSE_MAX_MS, PendingAlerts};

/// The time from the start of a failed attempt to the next one with the same news.
const RETRY: Duration = Duration::from_secs(30);
/// That time doubles up to this if the receiver may only fail to confirm, and would show each repetition.
const RETRY_MAX: Duration = Duration::from_secs(15 * 60);
/// A shorter pause that a receiver asks for would only repeat the message with each look.
const PAUSE_MIN_MS: u64 = 5000;
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
/// After this time, further messages wait for a new look at the cluster.
const ROUND: Duration = Duration::from_secs(20);

/// Why a message was not delivered, as far as that decides the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Setback {
    #[n(0)]
    Refused,
    /// The receiver may have it, but has not answered in time.
    #[n(1)]
    Unconfirmed,
    /// The receiver asks for a pause, so no other peer may try either.
    #[n(2)]
    Throttled {
        #[n(0)]
        pause_ms: u64,
    },
}

pub trait Courier {
    /// Milliseconds since 1970.
    fn now_ms(&self) -> u64;
    /// Makes the [changes](Outbox::unsaved) known to whoever sends messages next, as far as that is possible now.
    fn save(&mut self, outbox: &mut Outbox) -> impl Future<Output = ()>;
    fn send(&mut self, news: &News) -> impl Future<Output = Result<(), Setback>>;
}

/// What a daemon has told a receiver that the metadata does not know of yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Unsaved {
    #[n(0)]
    before: DeliveryState,
    #[n(1)]
    after: DeliveryState,
}

/// What a daemon has in memory about a receiver.
#[derive(Debug, Default)]
pub struct Outbox {
    pub pending: PendingAlerts,
    /// Whether the receiver forgets problems unless they are repeated.
    pub needs_reminders: bool,
    state: Unsaved,
    failed: Option<Attempt>,
    last_message: Option<Instant>,
}

#[derive(Debug)]
struct Attempt {
    news: News,
    began: Instant,
    pause: Duration,
}

impl Unsaved {
    pub fn merge_into(&self, stored: &mut DeliveryState) {
        stored.merge(&self.before, &self.after);
    }
}

impl Outbox {
    /// Goes on with what an earlier process could not save.
    pub fn with(state: Unsaved) -> Self {
        Self { state, ..Self::default() }
    }

    pub fn unsaved(&self) -> Option<&Unsaved> {
        Some(&self.state).filter(|state| state.before != state.after)
    }

    /// The metadata has this state, which includes all changes.
    pub fn note_saved(&mut self, stored: DeliveryState) {
        self.state = Unsaved { before: stored.clone(), after: stored };
    }

    /// Takes over the state of the metadata, unless that lacks some changes.
    pub fn refresh(&mut self, stored: &DeliveryState) {
        if self.unsaved().is_none() {
            self.note_saved(stored.clone());
        }
    }

    /// A test message of this time was sent. One that has failed may have arrived too.
    pub fn note_test(&mut self, at_ms: u64, is_delivered: bool) {
        self.state.after.note_announcement(&Entry::of_test(at_ms), &self.pending, at_ms);
        if is_delivered {
            self.state.after.pause_until(0);
            self.failed = None;
        }
    }

    /// Sends what follows from the last look, until a message fails.
    pub async fn tell(&mut self, courier: &mut impl Courier) {
        self.state.after.note_easing(&self.pending);
        let round_began = Instant::now();
        while round_began.elapsed() < ROUND
            && let Some((news, delivered)) = self.begin(courier.now_ms())
        {
            let attempted = self.state.after.clone();
            courier.save(self).await;
            let began = *self.last_message.insert(Instant::now());
            if let Err(setback) = courier.send(&news).await {
                return self.fail(news, began, setback, courier.now_ms());
            }
            // The save may have brought what others have told.
            self.state.after.merge(&attempted, &delivered);
            self.failed = None;
        }
    }

    /// The message to send now, and the state once it is delivered.
    fn begin(&mut self, now_ms: u64) -> Option<(News, DeliveryState)> {
        let told = &mut self.state.after;
        let is_reminder_due = self.needs_reminders
            && (self.failed.is_some()
                || self.last_message.is_none_or(|at| at.elapsed() >= REMINDER_INTERVAL));
        let reminder = || Some((told.reminder(&self.pending)?, told.clone()));
        let next = told.next(&self.pending, now_ms);
        let (news, delivered) = next.or_else(|| is_reminder_due.then(reminder)?)?;
        if told.is_paused(now_ms) || self.failed.as_ref().is_some_and(|it| it.holds_back(&news)) {
            return None;
        }
        told.attempt(&news, &self.pending, now_ms);
        Some((news, delivered))
    }

    fn fail(&mut self, news: News, began: Instant, setback: Setback, now_ms: u64) {
        let drops_duplicates = self.needs_reminders || self.pending.takes_events;
        let pause = match setback {
            Setback::Throttled { pause_ms } => {
                self.state.after.pause_until(now_ms + pause_ms.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS));
                Duration::ZERO
            }
            Setback::Unconfirmed if !drops_duplicates => {
                let last = self.failed.as_ref().filter(|last| last.has(&news));
                last.map_or(RETRY, |last| (2 * last.pause).clamp(RETRY, RETRY_MAX))
            }
            Setback::Unconfirmed | Setback::Refused => RETRY,
        };
        self.failed = Some(Attempt { news, began, pause });
    }
}

impl Attempt {
    /// Only a repetition waits.
    fn holds_back(&self, news: &News) -> bool {
        self.began.elapsed() < self.pause && self.has(news)
    }

    /// Whether it had all changes of this message.
    fn has(&self, news: &News) -> bool {
        let covers = |old: &[Entry], new: &[Entry]| {
            new.iter().all(|new| old.iter().any(|old| old.is_alert(new)))
        };
        covers(&self.news.began, &news.began) && covers(&self.news.ended, &news.ended)
    }
}

#[cfg(test)]
mod simulation;
