//! Looks at the cluster as `torusctl status` does, for the page, the metrics, the events and the notifications.
//!
//! A sample asks every peer. So only the leader takes samples by itself, and the others when somebody asks. That happens on a
//! thread of its own: thousands of volumes must not delay the renewal of a session.

mod findings;
mod history;
mod metrics;
mod notifier;
mod outages;
mod page;
mod recorder;
mod sample;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::sync::{Notify, watch};
use tokio::task::{LocalSet, spawn_blocking};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::address::Address;
use torus_client::status::trends::Span;
use torus_host::logging;
use torus_metadata::{Member, Observer};

use self::sample::Sample;
use crate::options::Options;
use crate::storage::Storage;

/// Requests within this time share a sample.
const FRESH: Duration = Duration::from_secs(1);
/// The page gets a sample of this age at once, while the next one is made.
const RECENT: Duration = Duration::from_secs(10);
/// How long a scrape waits for a new sample. Prometheus waits 10 s by default (`scrape_timeout`).
const SCRAPE_WAIT: Duration = Duration::from_secs(3);
/// After that it gets an older one, or only the figures of this daemon.
const SCRAPE_AGE: Duration = Duration::from_secs(150);

pub(crate) struct Monitor {
    pub(crate) storage: Arc<Storage>,
    /// `None` with `--dev`.
    pub(crate) member: Option<Observer>,
    address: Address,
    newest: watch::Sender<Option<Arc<Sample>>>,
    wanted: Notify,
    /// Since when this daemon has had no majority, until the recorder has recorded that.
    cut_off_ms: Mutex<Option<u64>>,
}

impl Monitor {
    pub(crate) fn start(
        address: &Address,
        storage: &Arc<Storage>,
        member: Option<&Member>,
        options: &Options,
        stop: &CancellationToken,
    ) -> Result<Arc<Self>, Failure> {
        let (storage, notify_dir, stop) =
            (Arc::clone(storage), options.notify_dir.clone(), stop.clone());
        let data_dir = options.data_dir.clone();
        let (client, member) = (member.map(Member::client), member.map(Member::observer));
        let (address, newest, wanted) = (address.clone(), watch::Sender::default(), Notify::new());
        let cut_off_ms = Mutex::default();
        let monitor = Arc::new(Self { storage, member, address, newest, wanted, cut_off_ms });
        let (this, runtime) =
            (Arc::clone(&monitor), Builder::new_current_thread().enable_all().build()?);
        std::thread::Builder::new().name("monitor".to_owned()).spawn(move || {
            let work = async {
                tokio::join!(
                    this.look_when_wanted(),
                    this.follow_log_filters(),
                    notifier::run(Arc::clone(&this), client.clone(), notify_dir, &data_dir),
                    outages::run(&this, client.clone(), &data_dir),
                    recorder::run(&this, client)
                )
            };
            LocalSet::new().block_on(&runtime, stop.run_until_cancelled(work));
        })?;
        Ok(monitor)
    }

    /// The figures of the page, in JSON.
    pub(crate) async fn page(&self) -> Option<Bytes> {
        let sample = self.recent_sample().await?;
        let (own, cut_off_ms) = (self.address.clone(), *self.cut_off_ms.lock());
        let json = move || {
            sample.page.get_or_init(|| page::json(&sample, own.as_str(), cut_off_ms)).clone()
        };
        spawn_blocking(json).await.ok()
    }

    async fn recent_sample(&self) -> Option<Arc<Sample>> {
        timeout(2 * RECENT, self.sample(RECENT)).await.ok()?
    }

    /// The points of the charts and the events in their time, in JSON.
    pub(crate) async fn charts(&self, span: Span) -> Option<Bytes> {
        let sample = self.recent_sample().await?;
        spawn_blocking(move || page::charts_json(&sample, span)).await.ok()
    }

    /// The figures of the page of a volume, in JSON; `null` if there is no such volume.
    pub(crate) async fn volume_page(&self, name: String) -> Option<Bytes> {
        let sample = self.recent_sample().await?;
        spawn_blocking(move || page::volume::json(&sample, &name)).await.ok()
    }

    pub(crate) async fn metrics(self: Arc<Self>) -> Result<String, Failure> {
        let older = |_| self.newest.borrow().clone().filter(|it| it.ended.elapsed() < SCRAPE_AGE);
        let sample = timeout(SCRAPE_WAIT, self.sample(FRESH)).await.unwrap_or_else(older);
        Ok(spawn_blocking(move || metrics::text(&self.storage, self.member.clone(), sample))
            .await??)
    }

    /// Waits for a sample that is at most this old now.
    async fn sample(&self, age: Duration) -> Option<Arc<Sample>> {
        let asked = Instant::now();
        let is_within = |sample: &Option<Arc<Sample>>, age| {
            sample.as_ref().is_some_and(|it| it.ended + age >= asked)
        };
        if !is_within(&self.newest.borrow(), age.min(FRESH)) {
            self.wanted.notify_one();
        }
        self.newest.subscribe().wait_for(|sample| is_within(sample, age)).await.ok()?.clone()
    }

    async fn look_when_wanted(&self) {
        let mut shown = None;
        loop {
            self.wanted.notified().await;
            let sample = Sample::take(&self.address, shown.as_deref()).await;
            shown = sample.activity.clone().or(shown);
            self.newest.send_replace(Some(Arc::new(sample)));
        }
    }

    async fn follow_log_filters(&self) {
        let Some(mut filters) = self.member.as_ref().map(Observer::log_filters) else { return };
        while filters.changed().await.is_ok() {
            logging::change(&filters.borrow_and_update());
        }
    }
}
