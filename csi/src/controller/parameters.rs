//! The parameters of a storage class, and what the provisioner adds to them. Pure.

use std::collections::BTreeMap;

use tonic::Status;
use torus_client::volumes::settings::{PARAMETERS, as_parameter};
use torus_metadata::VolumeSetting;

use crate::names;

/// The provisioner adds keys that begin like this, with `--extra-create-metadata`.
const ADDED: &str = "csi.storage.k8s.io/";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parameters {
    /// `None`: as the cluster has it.
    pub(super) replication: Option<u32>,
    pub(super) limits: Vec<VolumeSetting>,
    pub(super) labels: Vec<VolumeSetting>,
}

impl Parameters {
    pub(super) fn parse(all: &BTreeMap<String, String>) -> Result<Self, Status> {
        let mut found = Self::default();
        for (key, text) in all {
            let wrong = |example| {
                Status::invalid_argument(format!(
                    "the parameter {key} is {text:?}; write it like {example:?}"
                ))
            };
            let label = |key: &str| VolumeSetting::Label(key.to_owned(), names::label(text));
            let value = text.trim();
            match (key.as_str(), key.strip_prefix(ADDED)) {
                ("replication", _) => {
                    found.replication = Some(
                        value
                            .parse()
                            .ok()
                            .filter(|it| (1..=16).contains(it))
                            .ok_or_else(|| wrong("3"))?,
                    );
                }
                (_, Some("pvc/name")) => found.labels.push(label("claim")),
                (_, Some("pvc/namespace")) => found.labels.push(label("namespace")),
                (_, Some(_)) => {}
                (_, None) => found.limits.push(setting(key, value)?),
            }
        }
        Ok(found)
    }

    /// What two requests for the same volume have in common.
    pub(super) fn essence(&self) -> String {
        let limits = self.limits.iter().filter_map(as_parameter);
        let replication = format!("replication={}", self.replication.unwrap_or(0));
        limits.fold(replication, |all, limit| format!("{all} {limit}"))
    }
}

fn setting(key: &str, value: &str) -> Result<VolumeSetting, Status> {
    let Some((_, parse)) = PARAMETERS.iter().find(|(name, _)| *name == key) else {
        let known = PARAMETERS.map(|(name, _)| name).join(", ");
        return Err(Status::invalid_argument(format!(
            "there is no parameter {key:?}; a storage class can have replication, {known}"
        )));
    };
    parse(value)
        .map_err(|why| Status::invalid_argument(format!("the parameter {key} is {value:?}: {why}")))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn a_misspelt_parameter_is_refused() {
        let check = |text: &str| {
            let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
            match Parameters::parse(
                &pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            ) {
                Ok(found) => format!("{} {:?}", found.essence(), found.labels),
                Err(status) => status.message().to_owned(),
            }
        };
        let all = [
            "",
            "replication= 2,iops=100,bandwidth=1Mi",
            "burst=2s",
            "csi.storage.k8s.io/pvc/name=db,csi.storage.k8s.io/pv/name=pvc-1",
            "replicas=2",
            "replication=0",
            "bandwidth=fast",
        ];
        expect![[r#"
            replication=0 []
            replication=2 bandwidth=1048576 iops=100 []
            replication=0 burst=2000 []
            replication=0 [Label("claim", "db")]
            there is no parameter "replicas"; a storage class can have replication, iops, bandwidth, burst
            the parameter replication is "0"; write it like "3"
            the parameter bandwidth is "fast": "fast" is not a size; write a number with a unit, like 512MiB, 20G or 1.5TiB"#]].assert_eq(&all.map(check).join("\n"));
    }
}
