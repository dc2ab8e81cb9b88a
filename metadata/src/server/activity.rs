//! Where a member keeps the [`Activity`], and runs its clock.

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::model::{Activity, HealthReports, Report};
use crate::now_ms;
use crate::state::State;

/// Voters copy the activity this often.
const COPY_AGE_MS: u64 = 10_000;

pub(crate) struct ActivityTracker(Mutex<Tracked>);

struct Tracked {
    activity: Activity,
    /// A moment, and the clock of the activity then.
    start: (Instant, u64),
}

impl ActivityTracker {
    pub(crate) fn new() -> Self {
        let activity = Activity { origin: now_ms(), ..Activity::default() };
        Self(Mutex::new(Tracked { activity, start: (Instant::now(), 0) }))
    }

    pub(crate) fn add(&self, reports: Vec<Report>) {
        let activity = &mut self.lock().activity;
        reports.into_iter().for_each(|report| activity.add(report));
    }

    /// Forgets what no longer exists, and returns the rest.
    pub(crate) fn read(&self, state: &State) -> Activity {
        let activity = &mut self.lock().activity;
        activity.volumes.retain(|id, _| state.find_volume(*id).is_some());
        activity.scrubs.retain(|id, _| state.peers().contains_key(id));
        activity.prune();
        // They grow with the square of the hosts, and a new leader gets them within seconds.
        Activity { paths: Default::default(), ..activity.clone() }
    }

    pub(crate) fn symptoms(&self) -> HealthReports {
        self.lock().activity.symptoms()
    }

    /// Takes over what the leader has.
    pub(crate) fn replace(&self, mut activity: Activity) {
        // The peers go on reporting until the next copy, which must not look like a break.
        activity.attendance.values_mut().for_each(|(_, last_ms)| *last_ms += COPY_AGE_MS);
        *self.lock() = Tracked { start: (Instant::now(), activity.clock_ms), activity };
    }

    fn lock(&self) -> MutexGuard<'_, Tracked> {
        let mut tracked = self.0.lock();
        let (moment, clock_ms) = tracked.start;
        tracked.activity.clock_ms =
            clock_ms + u64::try_from(moment.elapsed().as_millis()).unwrap_or(0);
        tracked
    }
}
