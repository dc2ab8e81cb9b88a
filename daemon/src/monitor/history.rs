//! Keeps the trends and the starts of problems in the metadata, so that all daemons show the same, also after a restart.

use std::collections::BTreeMap;

use tokio::time::Instant;
use torus_backup::{Error, Row, Tables, insert};
use torus_client::status::first_seen::FirstSeen;
use torus_client::status::problems::Problem;
use torus_client::status::trends::{Room, Step, Totals, Trends};
use torus_metadata::{Activity, RecordEdit};

/// The records as they were read.
#[derive(Default)]
pub(super) struct History {
    steps: BTreeMap<String, Row<Step>>,
    onsets: Option<Row<FirstSeen>>,
}

/// What the leader has seen at one moment.
pub(super) struct Look<'a> {
    pub(super) at_ms: u64,
    pub(super) problems: &'a [Problem],
    pub(super) activity: &'a Activity,
    pub(super) room: Room,
    pub(super) history: &'a History,
}

/// The counters that the leader has last recorded.
#[derive(Default)]
pub(super) struct Historian(Option<(Instant, Totals)>);

impl History {
    pub(super) async fn read(tables: &Tables) -> Result<Self, Error> {
        let steps = tables.all::<Step>().await?.into_iter().map(|it| (it.key.clone(), it));
        Ok(Self { steps: steps.collect(), onsets: tables.get(FirstSeen::KEY).await? })
    }

    pub(super) fn trends(&self) -> Trends {
        Trends(self.steps.iter().map(|(key, row)| (key.clone(), row.value.clone())).collect())
    }

    pub(super) fn since_ms(&self, problem: &Problem) -> Option<u64> {
        self.onsets.as_ref()?.value.of(problem)
    }

    fn note_problems(&self, look: &Look<'_>) -> Option<RecordEdit> {
        let before = self.onsets.as_ref().map(|it| it.value.clone()).unwrap_or_default();
        let (now, former) =
            (before.with(look.problems, look.at_ms), self.onsets.as_ref().map(|it| it.revision));
        (now != before).then(|| RecordEdit { former, ..insert(FirstSeen::KEY, &now) })
    }
}

impl Historian {
    pub(super) async fn record(&mut self, tables: &Tables, look: Look<'_>) -> Result<(), Error> {
        let (history, now) = (look.history, Instant::now());
        let totals = Totals::of(look.activity);
        let (then, before) = self.0.as_ref().map_or((now, &totals), |(at, totals)| (*at, totals));
        let took_ms = u64::try_from((now - then).as_millis()).unwrap_or(u64::MAX);
        let steps = history.trends().add(totals.since(before), took_ms, look.at_ms, look.room);
        let edits = steps.iter().map(|(key, step)| RecordEdit {
            former: history.steps.get(key).map(|it| it.revision),
            ..insert(key, step)
        });
        let edits: Vec<_> = edits.chain(history.note_problems(&look)).collect();
        // A commit that reports a failure may have been made. A gap is better than work that counts twice.
        self.0 = Some((now, totals));
        match edits.is_empty() {
            true => Ok(()),
            false => tables.commit(edits).await.map(drop),
        }
    }
}
