//! The ring: its number of copies and its weights.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use torus_client::Failure;
use torus_client::peer_name::PeerName;
use torus_client::peers::placement::{self, Plan};
use torus_client::records::peers::Share;
use torus_client::records::{self, RingRecord};
use torus_client::size::Bytes;
use torus_metadata::Privilege::{Operator, Viewer};

use super::peers::Warnings;
use crate::call::Call;
use crate::input::{Empty, Peers, Size, inputs};
use crate::operation::{Operation, Versioned, get, patch, post};

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/ring", "get_ring", "Show the ring").like("ring get").shows(show),
        patch("/ring", "set_ring", "Change the number of copies, or the shares of peers")
            .like("cluster set copies")
            .like("ring set-replication")
            .like("ring set-weight")
            .needs(Operator)
            .calls(set),
        get("/ring/plan", "plan_ring", "Show what would move if peers were added or removed")
            .like("ring plan")
            .needs(Viewer)
            .calls(plan),
        post(
            "/ring/balance",
            "balance_ring",
            "Correct the shares, so that unequal hosts fill evenly",
        )
        .like("ring balance")
        .needs(Operator)
        .calls(balance),
    ]
}

inputs! {
    struct RingChange {
        replication: Option<u32>,
        /// The size that counts for each of these peers or hosts.
        weights: Option<BTreeMap<String, Size>>,
    }

    struct Proposal {
        /// Peers or hosts, separated by commas.
        add: Option<String>,
        remove: Option<String>,
    }

    struct Balancing {
        /// Only show what would move.
        #[serde(default)]
        dry_run: bool,
    }
}

#[derive(Serialize, JsonSchema)]
struct RingPlan {
    peers: Vec<Share>,
    bytes_to_copy: u64,
    warnings: Vec<String>,
}

impl From<Plan> for RingPlan {
    fn from(plan: Plan) -> Self {
        let (peers, bytes_to_copy) = (plan.shares(), plan.estimate.moved);
        Self { peers, bytes_to_copy, warnings: Vec::from_iter(plan.warning) }
    }
}

impl Versioned for RingRecord {
    fn version(&self) -> Value {
        json!(self.version)
    }
}

async fn show(call: &Call, _: Empty, _: Empty) -> Result<RingRecord, Failure> {
    Ok(records::ring(&call.cluster.ring().await?))
}

async fn set(call: &Call, _: Empty, body: RingChange) -> Result<Warnings, Failure> {
    let weight = |(name, size): (String, Size)| Ok((Peers::Name(name).name()?, size.bytes()?));
    let weights: Result<Vec<(PeerName, Bytes)>, Failure> =
        body.weights.into_iter().flatten().map(weight).collect();
    match (body.replication, &weights?[..]) {
        (Some(copies), []) => {
            let (_, shortage) = placement::set_replication(&call.cluster, copies).await?;
            Ok(Warnings { warnings: Vec::from_iter(shortage) })
        }
        (None, weights @ [_, ..]) => {
            placement::set_weights(&call.cluster, weights).await?;
            Ok(Warnings { warnings: Vec::new() })
        }
        _ => Err(Failure::usage("the body needs either `replication` or `weights`")),
    }
}

async fn plan(call: &Call, proposal: Proposal, _: Empty) -> Result<RingPlan, Failure> {
    let names = |list: Option<String>| -> Result<Vec<_>, Failure> {
        let names = list.iter().flat_map(|list| list.split(','));
        names.map(|name| Peers::Name(name.to_owned()).name()).collect()
    };
    let (add, remove) = (names(proposal.add)?, names(proposal.remove)?);
    Ok(placement::plan(&call.cluster, &add, &remove, &[]).await?.into())
}

async fn balance(call: &Call, _: Empty, body: Balancing) -> Result<RingPlan, Failure> {
    Ok(placement::balance(&call.cluster, body.dry_run).await?.into())
}
