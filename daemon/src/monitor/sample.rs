//! The cluster at one moment.

use std::slice;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::time::Instant;
use torus_client::address::Address;
use torus_client::clock::now_ms;
use torus_client::cluster::{Cluster, STATUS_TIMEOUT};
use torus_client::status::events::{Event, Events};
use torus_client::status::group::Group;
use torus_client::status::hosts::Hosts;
use torus_client::status::overview::{Overview, Store};
use torus_client::status::problems::{Problem, ProblemCode, problems};
use torus_metadata::Activity;

use super::history::History;

/// A part is missing if the cluster cannot say it. The problems say why.
pub(super) struct Sample {
    pub(super) ended: Instant,
    pub(super) at_ms: u64,
    pub(super) problems: Vec<Problem>,
    pub(super) overview: Option<Overview>,
    pub(super) activity: Option<Arc<Activity>>,
    /// The newest first.
    pub(super) events: Vec<Event>,
    pub(super) history: History,
    pub(super) page: OnceLock<Bytes>,
}

impl Sample {
    /// Asks the daemon at `address` first. No counter is lower than in `shown`.
    pub(super) async fn take(address: &Address, shown: Option<&Activity>) -> Self {
        let cluster = Cluster::new(slice::from_ref(address));
        // The next call reports a failure.
        drop(cluster.reach().await);
        let (own, hasty) = (cluster.stale(), cluster.with_deadline(STATUS_TIMEOUT));
        let events = async {
            own.check_monitoring().await.ok()?;
            Events::default().next(&*own.meta()).await.ok()
        };
        let history = async { History::read(&own.tables().await.ok()?).await.ok() };
        let (overview, mut activity, events, history) =
            tokio::join!(Overview::read(&cluster), hasty.activity(), events, history);
        if let (Ok(activity), Some(shown)) = (&mut activity, shown) {
            activity.keep_up_with(shown);
        }
        Self {
            ended: Instant::now(),
            at_ms: now_ms(),
            problems: overview
                .as_ref()
                .map_or_else(|it| vec![ProblemCode::Unreachable.problem(it.line())], problems),
            overview: overview.ok(),
            activity: activity.ok().map(Arc::new),
            events: events.into_iter().flatten().rev().collect(),
            history: history.unwrap_or_default(),
            page: OnceLock::new(),
        }
    }

    /// Something about the hosts, if they are known.
    pub(super) fn hosts<'a, T>(
        &'a self,
        ask: impl FnOnce(&Hosts<'a>, &'a Group) -> T,
    ) -> Option<T> {
        Some(ask(&Hosts::of(&self.store()?.metadata), &self.overview.as_ref()?.group))
    }

    pub(super) fn store(&self) -> Option<&Store> {
        self.overview.as_ref()?.store.as_ref()
    }
}
