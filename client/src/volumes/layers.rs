//! How a new volume is stored: its block layers, its number of copies, and whether it is encrypted.

use clap::Args;
use torus_blockstore::BlockSpec;
use torus_metadata::{Queries, Refusal};

use crate::Failure;
use crate::cluster::Cluster;

/// How a new volume is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct Layers {
    /// Block layers, outermost first, like crc [default: those of the cluster]
    #[arg(long, value_name = "SPEC")]
    pub block_spec: Option<BlockSpec>,
    /// How many copies of the data to keep [default: as set for the cluster]
    #[arg(long = "copies", visible_alias = "replication", value_name = "COPIES")]
    pub replication: Option<u32>,
    /// Encrypt the data on this side, with a key that the cluster never sees.
    #[arg(long)]
    pub encrypt: bool,
}

/// The number of copies that is asked for by `--copies` or by the layer `rep` of a block spec.
pub fn copies_wanted(
    replication: Option<u32>,
    spec: Option<&BlockSpec>,
) -> Result<Option<u32>, Failure> {
    match (replication, spec.and_then(BlockSpec::copies)) {
        (Some(replication), Some(spec)) if replication != spec => Err(Failure::usage(format!(
            "the block spec asks for {spec} copies and --copies for {replication}; leave one out"
        ))),
        (replication, spec) => Ok(replication.or(spec)),
    }
}

/// The block spec for a new volume; `None` is that of the cluster.
pub async fn block_spec(cluster: &Cluster, layers: &Layers) -> Result<Option<BlockSpec>, Failure> {
    copies_wanted(layers.replication, layers.block_spec.as_ref())?;
    let Some(copies) = layers.replication else { return Ok(layers.block_spec.clone()) };
    // An invalid number is refused before the cluster is asked.
    with_copies(&BlockSpec::default(), copies)?;
    match &layers.block_spec {
        Some(spec) => with_copies(spec, copies).map(Some),
        None => spec_with_copies(cluster, copies).await.map(Some),
    }
}

/// The block spec of the cluster, with a number of copies of its own.
async fn spec_with_copies(cluster: &Cluster, copies: u32) -> Result<BlockSpec, Failure> {
    let settings = cluster.query(Queries::settings).await?;
    with_copies(&settings.ok_or(Refusal::NotInitialised)?.0.block_spec, copies)
}

fn with_copies(spec: &BlockSpec, copies: u32) -> Result<BlockSpec, Failure> {
    spec.with_copies(Some(copies)).map_err(Failure::usage)
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn copies_are_a_layer() {
        let with = |spec: &str, copies| {
            let spec = with_copies(&spec.parse().unwrap(), copies);
            spec.map_or_else(|failure| failure.line(), |spec| spec.to_string())
        };
        expect!["crc,rep=3,base"].assert_eq(&with("crc", 3));
        expect!["crc,rep=2,base"].assert_eq(&with("crc,rep=3", 2));
        expect![[r#"the number of copies must be from 1 to 16, not "99""#]]
            .assert_eq(&with("crc", 99));
    }

    #[test]
    fn copies_are_asked_for_once() {
        let wanted = |spec: &str, replication| {
            copies_wanted(replication, Some(&spec.parse().unwrap())).map_err(|it| it.line())
        };
        assert_eq!(wanted("crc", None), Ok(None));
        assert_eq!(wanted("crc,rep=3", None), Ok(Some(3)));
        assert_eq!(wanted("crc,rep=3", Some(3)), Ok(Some(3)));
        let both = "the block spec asks for 3 copies and --copies for 2; leave one out";
        assert_eq!(wanted("crc,rep=3", Some(2)), Err(both.to_owned()));
    }
}
