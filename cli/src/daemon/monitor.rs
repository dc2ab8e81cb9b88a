//! Looks at the cluster as `torusctl status` does, for the page, the metrics and the events.
//!
//! A look asks every peer. So only the leader looks by itself, and the others when somebody asks. That happens on a
//! thread of its own: thousands of volumes must not delay the renewal of a session.

mod findings;
mod look;
mod metrics;
mod page;
mod recorder;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Builder;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::address::Address;
use torus_host::logging;
use torus_metadata::{Member, Observer};

use self::look::Look;
use super::storage::Storage;

/// Requests within this time share a look.
const FRESH: Duration = Duration::from_secs(1);
/// The page gets a look of this age at once, while the next one is made.
const RECENT: Duration = Duration::from_secs(10);
/// How long a scrape waits for a new look. Prometheus waits 10 s by default (`scrape_timeout`).
const SCRAPE_WAIT: Duration = Duration::from_secs(3);
/// After that it gets an older one, or only the figures of this daemon.
const SCRAPE_AGE: Duration = Duration::from_secs(150);

pub(super) struct Monitor {
    pub(super) storage: Arc<Storage>,
    /// `None` with `--dev`.
    pub(super) member: Option<Observer>,
    address: Address,
    newest: watch::Sender<Option<Arc<Look>>>,
    wanted: Notify,
}

impl Monitor {
    pub(super) fn start(
        address: &Address,
        storage: Arc<Storage>,
        member: Option<&Member>,
        stop: CancellationToken,
    ) -> Result<Arc<Self>, Failure> {
        let (client, member) = (member.map(Member::client), member.map(Member::observer));
        let (address, newest, wanted) = (address.clone(), watch::Sender::default(), Notify::new());
        let monitor = Arc::new(Self { storage, member, address, newest, wanted });
        let (this, runtime) =
            (Arc::clone(&monitor), Builder::new_current_thread().enable_all().build()?);
        std::thread::Builder::new().name("monitor".to_owned()).spawn(move || {
            let work = async {
                tokio::join!(
                    this.look_when_wanted(),
                    this.follow_log_filters(),
                    recorder::run(&this, client)
                )
            };
            runtime.block_on(stop.run_until_cancelled(work));
        })?;
        Ok(monitor)
    }

    /// The figures of the page, in JSON.
    pub(super) async fn page(&self) -> Option<Bytes> {
        let look = timeout(2 * RECENT, self.look(RECENT)).await.ok()??;
        spawn_blocking(move || look.page.get_or_init(|| page::json(&look)).clone()).await.ok()
    }

    pub(super) async fn metrics(self: Arc<Self>) -> Result<String, Failure> {
        let older = |_| self.newest.borrow().clone().filter(|it| it.ended.elapsed() < SCRAPE_AGE);
        let look = timeout(SCRAPE_WAIT, self.look(FRESH)).await.unwrap_or_else(older);
        Ok(spawn_blocking(move || metrics::text(&self.storage, self.member.clone(), look))
            .await??)
    }

    /// Waits for a look that is at most this old now.
    async fn look(&self, age: Duration) -> Option<Arc<Look>> {
        let asked = Instant::now();
        let is_within =
            |look: &Option<Arc<Look>>, age| look.as_ref().is_some_and(|it| it.ended + age >= asked);
        if !is_within(&self.newest.borrow(), age.min(FRESH)) {
            self.wanted.notify_one();
        }
        self.newest.subscribe().wait_for(|look| is_within(look, age)).await.ok()?.clone()
    }

    async fn look_when_wanted(&self) {
        let mut shown = None;
        loop {
            self.wanted.notified().await;
            let look = Look::take(&self.address, shown.as_deref()).await;
            shown = look.activity.clone().or(shown);
            self.newest.send_replace(Some(Arc::new(look)));
        }
    }

    async fn follow_log_filters(&self) {
        let Some(mut filters) = self.member.as_ref().map(Observer::log_filters) else { return };
        while filters.changed().await.is_ok() {
            logging::change(&filters.borrow_and_update());
        }
    }
}
