//! Tells the metadata when a request of a writer gets no answer. The peers cannot see that: the cause may be on the
//! client's side.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata_core::{Command, FeatureLevel, MetadataService, Meter, Queries};

/// How long a request must wait to count as stalled. This is longer than any failover.
const STALL_THRESHOLD: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_REPORT: u32 = 5;

/// Watches the meter and reports stalls. Never returns.
pub(crate) async fn report(
    meta: Arc<dyn MetadataService>,
    meter: Arc<Meter>,
    volume: VolumeId,
    epoch: Epoch,
) {
    let mut throttled = 0;
    let mut unthrottled_since = Instant::now();
    let mut is_reported = false;
    loop {
        let mut longest_wait = Duration::ZERO;
        for _ in 0..TICKS_PER_REPORT {
            sleep(TICK).await;
            longest_wait = meter.pass(TICK);
        }
        // A limit may hold a request back for any time.
        let before = std::mem::replace(&mut throttled, meter.lock().counters.throttled_micros);
        if throttled != before {
            unthrottled_since = Instant::now();
        }
        let is_stalled = longest_wait.min(unthrottled_since.elapsed()) >= STALL_THRESHOLD;
        // A stall is reported repeatedly, because retaking the lock clears the flag.
        if (is_stalled || is_reported)
            && meta.level().await.is_ok_and(|it| it >= FeatureLevel::STATES)
        {
            let sent =
                meta.execute_until_answered(Command::ReportStall(volume, epoch, is_stalled)).await;
            is_reported = is_stalled || sent.is_err();
        }
    }
}
