//! The notifier in paused time. Problems come and go, the cluster is renamed, and daemons crash, take over and lose their
//! majority. The receiver reads the real requests, and fails, throttles, stays silent or accepts only some.
//!
//! The oracle: a problem that lasts is told within a minute of the receiver's being willing, no request comes during a pause that
//! it has asked for, no alert ends while its problem lasts, and none is open in the end.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::*;
use crate::notify::Message;
use crate::notify::format::Format;
use crate::status::problem::{Problem, ProblemCode, Severity};

const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60_000;
const LOOK_MS: u64 = 5000;
const AFTER_MS: u64 = 10_000;
/// The default `resolve_timeout` of Alertmanager.
const EXPIRY_MS: u64 = 5 * MINUTE_MS;
const FAULTS_END_MS: u64 = 60 * MINUTE_MS;
/// Flapping problems and announcements stay open for 30 minutes.
const END_MS: u64 = FAULTS_END_MS + 70 * MINUTE_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    RetryAfterIgnored,
    /// A message that has failed is taken not to have arrived.
    AttemptsForgotten,
    /// Attempts are recorded only after they have ended.
    SavedLate,
    /// A daemon without a majority keeps what it has sent only in memory.
    NoSpool,
    /// Alerts have the present name of the cluster.
    NameFollowed,
    /// Every failure doubles the pause.
    AlwaysBacksOff,
    /// PagerDuty gets all changes in one message.
    AllOrNothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mood {
    Willing,
    Down,
    /// It takes each request, and then fails.
    FailsAfterwards,
    /// It takes each request, and never answers.
    Silent,
    /// It takes one request, and then asks for a pause of so many seconds.
    Throttling(u64),
}

/// An alert at the receiver.
#[derive(Debug)]
struct Alert {
    subject: String,
    heard_ms: u64,
}

struct World {
    random: StdRng,
    start: Instant,
    bug: Option<Bug>,
    format: Format,
    name: String,
    /// By their subjects, with the time of their start.
    problems: BTreeMap<String, (Problem, u64)>,
    stored: DeliveryState,
    has_majority: bool,
    /// What the daemon on duty has in its file.
    spool: Unsaved,
    mood: Mood,
    paused_until_ms: u64,
    has_taken_one: bool,
    /// Since when the receiver has been willing, and one daemon on duty.
    calm_since_ms: u64,
    alerts: BTreeMap<String, Alert>,
    violation: Option<String>,
}

impl World {
    fn elapsed_ms(&self) -> u64 {
        self.start.elapsed().as_millis().try_into().unwrap()
    }

    fn require(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds && self.violation.is_none() {
            self.violation =
                Some(format!("{:?} at {} s: {}", self.format, self.elapsed_ms() / 1000, what()));
        }
    }

    /// The starts and ends of alerts in a request: the key, the subject, and whether it is open.
    fn read(&self, body: &Value) -> Vec<(String, String, bool)> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let each = |list: &Value| list.as_array().unwrap().clone().into_iter();
        match self.format {
            Format::PagerDuty => {
                let summary = text(&body["payload"]["summary"]);
                let subject = summary.split([' ', ';']).nth(2).unwrap_or_default().to_owned();
                vec![(text(&body["dedup_key"]), subject, body["event_action"] == "trigger")]
            }
            Format::Alertmanager => each(body)
                .map(|it| {
                    (
                        it["labels"].to_string(),
                        text(&it["labels"]["subject"]),
                        it["endsAt"].is_null(),
                    )
                })
                .collect(),
            _ => [("began", true), ("ended", false)]
                .into_iter()
                .flat_map(|(list, is_open)| each(&body[list]).map(move |it| (it, is_open)))
                .filter(|(it, _)| it["code"] != "outage")
                .map(|(it, is_open)| (text(&it["subject"]), text(&it["subject"]), is_open))
                .collect(),
        }
    }

    fn take(&mut self, body: &Value) {
        let heard_ms = self.elapsed_ms();
        let changes = self.read(body);
        for (key, subject, _) in changes.iter().filter(|it| it.2).cloned() {
            let name =
                |key: &str| serde_json::from_str::<Value>(key).map(|it| it["cluster"].clone()).ok();
            let has_two_names = self.alerts.iter().any(|(other, it)| {
                it.subject == subject
                    && name(other) != name(&key)
                    && self.lasts(&subject, it.heard_ms)
            });
            self.require(!has_two_names, || format!("the alert of {subject} is left to expire"));
            self.alerts.insert(key, Alert { subject, heard_ms });
        }
        for (key, ..) in changes.iter().filter(|it| !it.2) {
            let Some(Alert { subject, heard_ms }) = self.alerts.remove(key) else { continue };
            let is_wrong = self.lasts(&subject, heard_ms) && !self.knows(&subject);
            self.require(!is_wrong, || format!("{subject} is resolved while it lasts"));
        }
    }

    /// Whether the problem has lasted since before that time, by more than a message can be late.
    fn lasts(&self, subject: &str, since_ms: u64) -> bool {
        self.problems.get(subject).is_some_and(|(_, began_ms)| began_ms + MINUTE_MS < since_ms)
    }

    fn knows(&self, subject: &str) -> bool {
        self.alerts.values().any(|alert| alert.subject == subject)
    }

    async fn request(&mut self, body: &Value) -> Result<(), Setback> {
        let now_ms = self.elapsed_ms();
        self.require(now_ms >= self.paused_until_ms, || "a request during a pause".to_owned());
        match self.mood {
            Mood::Down => {}
            Mood::Throttling(seconds) if std::mem::take(&mut self.has_taken_one) => {
                self.paused_until_ms = now_ms + seconds * SECOND_MS;
                return Err(Setback::Throttled { pause_ms: seconds * SECOND_MS });
            }
            _ => self.take(body),
        }
        self.has_taken_one = true;
        let (ms, result) = match self.mood {
            Mood::Willing | Mood::Throttling(_) => (100, Ok(())),
            // The leader tries, and then another peer.
            Mood::Down | Mood::FailsAfterwards => {
                (self.random.random_range(1..20_000), Err(Setback::Refused))
            }
            Mood::Silent => (40_000, Err(Setback::Unconfirmed)),
        };
        sleep(Duration::from_millis(ms)).await;
        result
    }

    fn change_problems(&mut self) {
        let (now_ms, code) = (self.elapsed_ms(), ProblemCode::CopiesMissing);
        for _ in 0..if self.random.random_ratio(1, 8) { 12 } else { 1 } {
            let subject = format!("p{}", self.random.random_range(0..16));
            let mut problem = code.problem(&subject).with_extent(self.random.random_range(1..9));
            problem.subject.clone_from(&subject);
            if self.random.random_ratio(1, 3) {
                problem.severity = Severity::Critical;
            }
            match self.problems.remove(&subject) {
                Some(_) if self.random.random_ratio(2, 3) => {}
                known => {
                    _ = self.problems.insert(subject, (problem, known.map_or(now_ms, |it| it.1)))
                }
            }
        }
    }

    fn set_mood(&mut self, mood: Mood) {
        self.mood = mood;
        self.calm_since_ms = self.elapsed_ms();
    }

    fn inject(&mut self) {
        let pause = self.random.random_range(1..200);
        let moods = [Mood::Down, Mood::FailsAfterwards, Mood::Silent, Mood::Throttling(pause)];
        match self.random.random_range(0..200) {
            0..16 => self.change_problems(),
            16..20 => self.set_mood(Mood::Willing),
            at @ 20..24 => self.set_mood(moods[at - 20]),
            24 => self.name = format!("name-{pause}"),
            25 => self.has_majority = false,
            26..32 => self.has_majority = true,
            32 if self.has_majority => {
                let subject = self.elapsed_ms().to_string();
                self.stored.announce(Entry::new(
                    "outage".into(),
                    subject,
                    Severity::Critical,
                    "o".into(),
                ));
            }
            _ => {}
        }
    }

    fn check(&mut self) {
        let now_ms = self.elapsed_ms();
        if self.format == Format::Alertmanager {
            self.alerts.retain(|_, alert| alert.heard_ms + EXPIRY_MS > now_ms);
        }
        // A receiver that throttles takes one request after each pause, and an announcement or a change of each problem may come first.
        let patience_ms = match self.mood {
            Mood::Willing => MINUTE_MS,
            Mood::Throttling(seconds) => 60 * (seconds * SECOND_MS + 2 * LOOK_MS),
            _ => return,
        };
        let willing_ms = match self.mood {
            Mood::Willing => self.calm_since_ms.max(self.paused_until_ms),
            _ => self.calm_since_ms + 200 * SECOND_MS,
        };
        let late = self.problems.iter().find(|(subject, (_, began_ms))| {
            willing_ms.max(began_ms + AFTER_MS) + patience_ms < now_ms && !self.knows(subject)
        });
        let late = late.map(|(subject, _)| subject.clone());
        self.require(late.is_none(), || format!("{late:?} is not told"));
    }

    fn record(&mut self, outbox: &mut Outbox) {
        if self.bug == Some(Bug::AttemptsForgotten) {
            outbox.state.after.forget_loose();
        }
        if let Some(unsaved) = outbox.unsaved().filter(|_| self.has_majority) {
            unsaved.merge_into(&mut self.stored);
            outbox.note_saved(self.stored.clone());
        }
        if self.bug != Some(Bug::NoSpool) {
            self.spool = outbox.unsaved().cloned().unwrap_or_default();
        }
    }

    async fn look(&mut self, outbox: &mut Outbox) {
        outbox.refresh(&self.stored);
        outbox.needs_reminders = self.format == Format::Alertmanager;
        outbox.pending.takes_events =
            self.format == Format::PagerDuty && self.bug != Some(Bug::AllOrNothing);
        outbox.pending.cluster = (self.bug != Some(Bug::NameFollowed)).then(|| self.name.clone());
        let problems: Vec<_> = self.problems.values().map(|it| it.0.clone()).collect();
        outbox.pending.note(&problems, self.has_majority, self.elapsed_ms(), AFTER_MS);
        outbox.tell(self).await;
        self.record(outbox);
    }
}

impl Courier for World {
    fn now_ms(&self) -> u64 {
        1_800_000_000_000 + self.elapsed_ms()
    }

    async fn save(&mut self, outbox: &mut Outbox) {
        if self.bug != Some(Bug::SavedLate) {
            self.record(outbox);
        }
    }

    async fn send(&mut self, news: &News) -> Result<(), Setback> {
        let (name, severity) = (Some(self.name.clone()), Severity::Warning);
        let message = Message::named(Uuid::nil(), name, "a", self.now_ms(), severity, news.clone());
        for post in self.format.posts(&message, None) {
            let result = self.request(&serde_json::from_str(&post.body).unwrap()).await;
            result.map_err(|setback| match (self.bug, setback) {
                (Some(Bug::RetryAfterIgnored), Setback::Throttled { .. }) => Setback::Refused,
                (Some(Bug::AlwaysBacksOff), Setback::Refused) => Setback::Unconfirmed,
                _ => setback,
            })?;
        }
        Ok(())
    }
}

async fn simulate(seed: u64, bug: Option<Bug>) -> Option<String> {
    let formats = [Format::Json, Format::Alertmanager, Format::PagerDuty];
    let mut world = World {
        random: StdRng::seed_from_u64(seed),
        start: Instant::now(),
        bug,
        format: formats[usize::try_from(seed % 3).unwrap()],
        name: "first".to_owned(),
        problems: BTreeMap::new(),
        stored: DeliveryState::default(),
        has_majority: true,
        spool: Unsaved::default(),
        mood: Mood::Willing,
        paused_until_ms: 0,
        has_taken_one: false,
        calm_since_ms: 0,
        alerts: BTreeMap::new(),
        violation: None,
    };
    let mut outbox = Outbox::default();
    while world.elapsed_ms() < END_MS && world.violation.is_none() {
        let has_faults = world.elapsed_ms() < FAULTS_END_MS;
        if has_faults {
            world.inject();
        } else if !world.problems.is_empty() || world.mood != Mood::Willing || !world.has_majority {
            (world.has_majority, world.problems) = (true, BTreeMap::new());
            world.set_mood(Mood::Willing);
        }
        let dies = has_faults && world.random.random_ratio(1, 25);
        let life_ms = if dies { world.random.random_range(1..300) } else { END_MS };
        drop(timeout(Duration::from_millis(life_ms), world.look(&mut outbox)).await);
        if dies {
            outbox = Outbox::with(world.spool.clone());
            world.calm_since_ms = world.elapsed_ms();
        }
        world.check();
        sleep(Duration::from_millis(LOOK_MS)).await;
    }
    let open = format!("{:?} stay open", world.alerts);
    world.require(world.alerts.is_empty(), || open);
    world.violation
}

#[tokio::test(start_paused = true)]
async fn each_problem_is_told_in_time_and_no_alert_stays_open() {
    let seeds = std::env::var("TORUS_TEST_SEEDS").map_or(90, |count| count.parse().unwrap());
    for seed in 0..seeds {
        assert_eq!(simulate(seed, None).await, None, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
#[expect(clippy::print_stdout, reason = "says how each bug was found")]
async fn planted_bugs_are_found() {
    use Bug::*;

    for bug in [
        RetryAfterIgnored,
        AttemptsForgotten,
        SavedLate,
        NoSpool,
        NameFollowed,
        AlwaysBacksOff,
        AllOrNothing,
    ] {
        let mut seeds = 0..2000;
        let found = loop {
            let seed = seeds.next().unwrap_or_else(|| panic!("{bug:?} is not found"));
            if let Some(violation) = simulate(seed, Some(bug)).await {
                break format!("seed {seed}, {violation}");
            }
        };
        println!("{bug:?}: {found:.150}");
    }
}
