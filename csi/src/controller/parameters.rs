//! The parameters of a storage class and of a VolumeAttributesClass, and what the provisioner adds to them. Pure.

use std::collections::BTreeMap;
use std::fmt::Display;

use tonic::Status;
use torus_client::backups::schedules::{NewSchedule, Proposal, Schedule, day_start};
use torus_client::volumes::settings::{PARAMETERS, as_parameter};
use torus_metadata::VolumeSetting;

use crate::claims::NAMESPACE;
use crate::{claim_name, names};

/// The provisioner adds keys that begin like this, with `--extra-create-metadata`.
pub(super) const ADDED: &str = "csi.storage.k8s.io/";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parameters {
    /// `None`: as the cluster has it.
    pub(super) replication: Option<u32>,
    pub(super) limits: Vec<VolumeSetting>,
    pub(super) labels: Vec<VolumeSetting>,
    pub(super) is_encrypted: bool,
    pub(super) schedules: Proposal,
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
                ("encrypted", _) => {
                    found.is_encrypted = value.parse().map_err(|_| wrong("true"))?
                }
                ("snapshots", _) => found.schedules.snapshots = schedule(key, value)?,
                ("backups", _) => found.schedules.backups = schedule(key, value)?,
                ("backupStore", _) => found.schedules.store = Some(value.to_owned()),
                ("at", _) => {
                    found.schedules.day_start = Some(explained(key, value, day_start(value))?)
                }
                (_, Some("pvc/name")) => found.labels.extend(claim_name::labels(text)),
                (_, Some("pvc/namespace")) => found.labels.push(label(NAMESPACE)),
                (_, Some(_)) => {}
                (_, None) => found.limits.push(setting(key, value, |known| {
                    format!(
                        "there is no parameter {key:?}; a storage class can have replication, \
                         {known}, encrypted, snapshots, backups, backupStore, at"
                    )
                })?),
            }
        }
        let Proposal { snapshots, backups, store, day_start } = &found.schedules;
        if backups.is_none() && (store.is_some() || (day_start.is_some() && snapshots.is_none())) {
            return Err(Status::invalid_argument(
                "the parameter backupStore needs backups, and at needs that or snapshots",
            ));
        }
        Ok(found)
    }

    /// What two requests for the same volume have in common.
    pub(super) fn essence(&self) -> String {
        let limits = self.limits.iter().filter_map(as_parameter);
        let replication = format!("replication={}", self.replication.unwrap_or(0));
        let limits = limits.chain(self.is_encrypted.then(|| "encrypted".to_owned()));
        limits.fold(replication, |all, limit| format!("{all} {limit}"))
    }
}

/// The settings that a VolumeAttributesClass asks for.
pub(super) fn attributes(all: &BTreeMap<String, String>) -> Result<Vec<VolumeSetting>, Status> {
    let parse = |(key, value): (&String, &String)| {
        setting(key, value.trim(), |known| {
            format!("{key:?} cannot be changed; a VolumeAttributesClass can have {known}")
        })
    };
    // The resizer adds keys too, with `--extra-modify-metadata`.
    all.iter().filter(|(key, _)| !key.starts_with(ADDED)).map(parse).collect()
}

fn schedule(key: &str, value: &str) -> Result<Option<Schedule>, Status> {
    Ok(explained(key, value, value.parse::<NewSchedule>())?.proposed())
}

/// `unknown` makes the message for a wrong key from the list of the right ones.
fn setting(
    key: &str,
    value: &str,
    unknown: impl FnOnce(String) -> String,
) -> Result<VolumeSetting, Status> {
    let Some((_, parse)) = PARAMETERS.iter().find(|(name, _)| *name == key) else {
        return Err(Status::invalid_argument(unknown(PARAMETERS.map(|(name, _)| name).join(", "))));
    };
    explained(key, value, parse(value))
}

fn explained<T>(key: &str, value: &str, parsed: Result<T, impl Display>) -> Result<T, Status> {
    parsed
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
            "compress=true",
            "compress=zstd",
            "csi.storage.k8s.io/pvc/name=db,csi.storage.k8s.io/pv/name=pvc-1",
            "replicas=2",
            "replication=0",
            "encrypted=true,backups=daily:7,at=02:30 Europe/Berlin",
            "at=02:30",
            "bandwidth=fast",
        ];
        expect![[r#"
            replication=0 []
            replication=2 bandwidth=1048576 iops=100 []
            replication=0 burst=2000 []
            replication=0 compress=true []
            the parameter compress is "zstd": write "true" or "false"
            replication=0 [Label("claim", "db")]
            there is no parameter "replicas"; a storage class can have replication, iops, bandwidth, burst, compress, class, coldClass, coldCode, coldAfter, home, history, historyMin, historyBudget, encrypted, snapshots, backups, backupStore, at
            the parameter replication is "0"; write it like "3"
            replication=0 encrypted []
            the parameter backupStore needs backups, and at needs that or snapshots
            the parameter bandwidth is "fast": "fast" is not a size; write a number with a unit, like 512MiB, 20G or 1.5TiB"#]].assert_eq(&all.map(check).join("\n"));
    }
}
