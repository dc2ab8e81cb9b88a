//! The history of a volume: what was written when, clones as of a second, and rewinds.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use torus_client::Failure;
use torus_client::clock::Second;
use torus_client::records::volumes::{Cloned, Rewound, cloned, rewound};
use torus_client::volumes::creation::NewVolume;
use torus_client::volumes::history::chart::{self, Chart, Extent};
use torus_client::volumes::history::{self, Ordered};
use torus_client::volumes::operations::{Creation, Origin, clone_as_of};
use torus_client::volumes::warning::{Warned, WarningsRecord};
use torus_metadata::Privilege::{VolumeAdmin, Writer};
use torus_metadata::Volume;

use super::volumes::OfVolume;
use crate::call::Call;
use crate::input::{Empty, Name, Schedules, Settings, inputs};
use crate::operation::{Operation, get, post};
use crate::task::Task;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/volumes/{volume}/history", "get_history", "Show what was written when")
            .like("volume history")
            .calls(show),
        post(
            "/volumes/{volume}/history/clone",
            "clone_history",
            "Clone a volume as it was at a second",
        )
        .like("volume clone --as-of")
        .needs(Writer)
        .begins(clone),
        post(
            "/volumes/{volume}/rewind",
            "rewind_volume",
            "Take a volume back to a second; this can be undone",
        )
        .like("volume rewind")
        .needs(VolumeAdmin)
        .begins(rewind),
    ]
}

/// A second, like `2027-01-02T13:03:07Z`, `@1798894987` or `10 minutes ago`.
#[derive(Deserialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct Time(String);

impl Time {
    pub(super) fn second(&self) -> Result<Second, Failure> {
        Second::without_local_zone(&self.0).map_err(Failure::usage)
    }
}

inputs! {
    struct Span {
        volume: Name,
        /// By default, the beginning of the history.
        from: Option<Time>,
        /// By default, now.
        to: Option<Time>,
        /// Whole seconds. By default, a round time that makes up to 60 steps.
        step_ms: Option<u32>,
    }

    struct HistoryCloning {
        name: Name,
        as_of: Time,
        /// Other volumes to clone as of the same second, each with the name of its clone.
        #[serde(default)]
        together_with: BTreeMap<String, Name>,
        settings: Option<Settings>,
        schedules: Option<Schedules>,
    }

    struct Rewinding {
        to: Time,
        /// Other volumes to rewind to the same second.
        #[serde(default)]
        together_with: Vec<Name>,
        /// Give a volume that has grown since the size that it had then.
        #[serde(default)]
        shrink: bool,
    }
}

#[derive(Serialize, JsonSchema)]
struct History {
    #[serde(flatten)]
    chart: Chart,
    #[serde(flatten)]
    warnings: WarningsRecord,
}

async fn show(call: &Call, span: Span, _: Empty) -> Result<History, Failure> {
    let [from, to] = [span.from, span.to].map(|it| it.as_ref().map(Time::second).transpose());
    let step = span.step_ms.map(|ms| Duration::from_millis(ms.into()));
    let extent = Extent { from: from?, to: to?, step };
    let volume = call.cluster.volume(&span.volume.0).await?;
    let Warned { value: (_, chart), warnings } =
        chart::read(&call.cluster, volume, extent, call).await?;
    Ok(History { chart, warnings: warnings.into() })
}

/// What the peers are doing for a request.
#[derive(Serialize, Deserialize)]
struct Replays {
    second: u64,
    orders: Vec<Ordered>,
    warnings: Vec<String>,
}

impl Replays {
    fn new(second: Second, ordered: Warned<Vec<Ordered>>) -> Self {
        let warnings = ordered.warnings.into_iter().map(|it| it.text).collect();
        Self { second: second.0, orders: ordered.value, warnings }
    }

    async fn finish<T>(
        &self,
        call: &Call,
        record: fn(&[Volume], Second) -> T,
    ) -> Result<Made<T>, Failure> {
        let mut volumes = Vec::new();
        for order in &self.orders {
            volumes.push(order.finish(&call.cluster, call).await?);
        }
        Ok(Made { record: record(&volumes, Second(self.second)), warnings: self.warnings.clone() })
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Result")]
struct Made<T> {
    #[serde(flatten)]
    record: T,
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    warnings: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Clones(Replays);

async fn clone(call: &Call, path: OfVolume, body: HistoryCloning) -> Result<Clones, Failure> {
    let (second, settings) = (body.as_of.second()?, body.settings.unwrap_or_default().given);
    let schedules = body.schedules.unwrap_or_default().parse(None)?;
    let (mut sources, mut names) = (Vec::new(), Vec::new());
    for (source, Name(name)) in [(path.volume.0, body.name)].into_iter().chain(body.together_with) {
        sources
            .push(call.cluster.volume(&Name::try_from(source).map_err(Failure::usage)?.0).await?);
        names.push(name);
    }
    let creation = |(source, name)| Creation {
        new: NewVolume { name, size: 0, settings: settings.clone() },
        origin: Origin::AsOf(source, second),
        schedules: schedules.clone(),
        may_exist: false,
    };
    let creations = sources.iter().zip(names).map(creation).collect();
    let Warned { value, warnings } = clone_as_of(&call.cluster, creations, call).await?;
    let value = value.iter().map(|it| Ordered::of_clone(&it.volume)).collect();
    Ok(Clones(Replays::new(second, Warned { value, warnings })))
}

impl Task for Clones {
    type Result = Made<Cloned>;

    async fn finish(&self, call: &Call) -> Result<Self::Result, Failure> {
        self.0.finish(call, cloned).await
    }
}

#[derive(Serialize, Deserialize)]
struct Rewinds(Replays);

async fn rewind(call: &Call, path: OfVolume, body: Rewinding) -> Result<Rewinds, Failure> {
    let (second, mut volumes) = (body.to.second()?, Vec::new());
    for Name(name) in [path.volume].into_iter().chain(body.together_with) {
        volumes.push(call.cluster.volume(&name).await?);
    }
    let ordered =
        history::rewind_or_shrink(&call.cluster, &volumes, second, body.shrink, call).await?;
    Ok(Rewinds(Replays::new(second, ordered)))
}

impl Task for Rewinds {
    type Result = Made<Rewound>;

    async fn finish(&self, call: &Call) -> Result<Self::Result, Failure> {
        self.0.finish(call, rewound).await
    }
}
