//! Scrubs, and what a volume has lost.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use torus_client::metadata::{Daemon, Metadata};
use torus_client::name::by_id;
use torus_client::records::peers::{LostBlock, ScrubRound, scrub_round};
use torus_client::volumes::losses::{self, Repaired};
use torus_client::{Failure, scrub};
use torus_metadata::Privilege::{Operator, VolumeAdmin, VolumeOperator};

use super::volumes::{OfVolume, VolumeChange};
use crate::call::Call;
use crate::input::{Empty, Name, Peers, inputs};
use crate::operation::{Operation, get, post};
use crate::paging::{filters, lists};
use crate::task::Task;

/// The metadata keeps the result of a scrub.
const LOST_LISTED: usize = 100;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/scrubs", "list_scrubs", "Show the background scrub of each peer")
            .like("scrub --status")
            .calls(rounds),
        post("/scrubs", "scrub", "Verify the copies of blocks now, and repair damaged ones")
            .like("scrub")
            .needs(Operator)
            .begins(begin),
        post("/volumes/{volume}/repair", "repair_volume", "Fetch lost data from backups")
            .like("volume repair")
            .needs(VolumeOperator)
            .begins(repair),
        post("/volumes/{volume}/cut-log", "cut_log", "Give up last writes that are in doubt")
            .like("volume cut-log")
            .needs(VolumeAdmin)
            .calls(cut_log),
        post(
            "/volumes/{volume}/acknowledge-loss",
            "acknowledge_loss",
            "End the alarm about lost data",
        )
        .like("volume acknowledge-loss")
        .needs(VolumeOperator)
        .calls(acknowledge),
        post("/volumes/{volume}/forget-client", "forget_client", "End the report of a lost client")
            .like("volume forget-client")
            .needs(VolumeOperator)
            .calls(forget_client),
    ]
}

inputs! {
    struct ScrubScope {
        /// Only the copies on these peers or hosts.
        #[serde(default)]
        peers: Vec<Peers>,
        /// Only the blocks of this volume.
        volume: Option<Name>,
    }
}

filters! {
    struct Filter {}
}

lists! {
    ScrubRounds { peers: ScrubRound }
}

#[derive(Serialize, JsonSchema)]
struct Scrubbed {
    verified_copies: u64,
    damaged_copies: usize,
    unrepaired_copies: usize,
    /// How many blocks have no intact copy.
    lost: usize,
    /// The first 100 of them.
    lost_blocks: Vec<LostBlock>,
    /// They were not verified.
    silent_peers: Vec<Daemon>,
}

async fn rounds(call: &Call, filter: Filter, _: Empty) -> Result<ScrubRounds, Failure> {
    let rounds = scrub::rounds(&call.cluster).await?;
    let records = rounds.iter().map(|(daemon, it)| scrub_round(daemon, it));
    Ok(filter.paging().cut(records, |it| it.id.unwrap_or(0))?.into())
}

#[derive(Serialize, Deserialize)]
struct Scrubbing {
    peers: Vec<String>,
    volume: Option<String>,
}

async fn begin(call: &Call, _: Empty, body: ScrubScope) -> Result<Scrubbing, Failure> {
    let peers = body.peers.iter().map(|it| Ok(it.name()?.to_string()));
    let peers = peers.collect::<Result<_, Failure>>()?;
    let volume = match body.volume {
        Some(Name(name)) => Some(by_id(&call.cluster.volume(&name).await?)),
        None => None,
    };
    Ok(Scrubbing { peers, volume })
}

impl Task for Scrubbing {
    type Result = Scrubbed;

    async fn finish(&self, call: &Call) -> Result<Scrubbed, Failure> {
        let names: Vec<_> = self.peers.iter().map(|it| it.parse()).collect::<Result<_, _>>()?;
        let volume = match &self.volume {
            Some(name) => Some(call.cluster.volume(name).await?.id),
            None => None,
        };
        let metadata = Metadata::read(&call.cluster).await?;
        let outcome = scrub::run(&call.cluster, &metadata, &names, volume, call).await?;
        Ok(Scrubbed {
            verified_copies: outcome.verified,
            damaged_copies: outcome.damaged,
            unrepaired_copies: outcome.unrepaired.values().sum(),
            lost: outcome.lost.len(),
            lost_blocks: outcome.lost_blocks(&metadata).into_iter().take(LOST_LISTED).collect(),
            silent_peers: outcome.silent,
        })
    }

    /// The peers verify only what its daemon asks for.
    async fn cancel(&self, _: &Call, _: bool) -> Result<(), Failure> {
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
struct Repairing {
    volume: String,
}

async fn repair(call: &Call, path: OfVolume, _: Empty) -> Result<Repairing, Failure> {
    Ok(Repairing { volume: by_id(&path.find(call).await?) })
}

impl Task for Repairing {
    type Result = Repaired;

    async fn finish(&self, call: &Call) -> Result<Repaired, Failure> {
        losses::repair(&call.cluster, &call.cluster.volume(&self.volume).await?, call).await
    }
}

async fn cut_log(call: &Call, path: OfVolume, _: Empty) -> Result<VolumeChange, Failure> {
    let (volume, ring) = (path.find(call).await?, call.cluster.ring().await?);
    let has_changed = losses::cut_log(&call.cluster, &volume).await?;
    Ok(VolumeChange::new(has_changed, volume, &ring, Vec::new()))
}

async fn forget_client(call: &Call, path: OfVolume, _: Empty) -> Result<VolumeChange, Failure> {
    let (mut volume, ring) = (path.find(call).await?, call.cluster.ring().await?);
    let has_changed = torus_client::volumes::changes::forget_client(&call.cluster, &volume).await?;
    volume.lost_client = None;
    Ok(VolumeChange::new(has_changed, volume, &ring, Vec::new()))
}

async fn acknowledge(call: &Call, path: OfVolume, _: Empty) -> Result<VolumeChange, Failure> {
    let (volume, ring) = (path.find(call).await?, call.cluster.ring().await?);
    let has_changed = losses::acknowledge(&call.cluster, &volume).await?;
    Ok(VolumeChange::new(has_changed, volume, &ring, Vec::new()))
}
