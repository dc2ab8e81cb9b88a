//! Turns volumes into claims again, after they were restored or promoted. Labels say what each has been, and backups keep those.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde_json::{Value, json};
use tonic::Status;
use torus_client::cluster::Cluster;
use torus_client::volumes::changes::change_settings;
use torus_client::volumes::selection;
use torus_client::{Code, Failure};
use torus_dial::{Duty, Name};
use torus_metadata::{Command, Feed, Queries, Refusal, Tenancy, Volume, VolumeSetting};
use uuid::Uuid;

use crate::claim_name::{self, CLAIM};
use crate::wire::capability::Kind;
use crate::{DRIVER, FileSystem, Handles, Sharing, TICKET, Usage, wire};

pub(crate) const NAMESPACE: &str = "namespace";
/// `block`, or the file system if the class names one.
const TYPE: &str = "csi-type";
const ACCESS: &str = "csi-access";
/// Marks the volumes that were handed over here, so that the command can be repeated.
const ADOPTED: &str = "csi-adopted";

#[derive(Debug, Args)]
pub struct Adoption {
    /// Names or patterns [default: all that have been a claim, except those that a controller has created in this cluster]
    #[arg(value_name = "VOLUME")]
    names: Vec<String>,
    /// The name in the controller's credentials [default: the only one]
    #[arg(long, value_name = "NAME")]
    controller: Option<String>,
    /// The storage class of the claims.
    #[arg(long, value_name = "NAME", default_value = "torus", value_parser = class_name)]
    storage_class: String,
    /// The chart's driverName.
    #[arg(long, value_name = "NAME", default_value = DRIVER)]
    driver: String,
    /// What happens to a volume when its claim is deleted.
    #[arg(long, value_name = "POLICY", default_value = "Retain", value_parser = ["Retain", "Delete"])]
    reclaim_policy: String,
    /// Print only the PersistentVolumes, for applications whose own manifests or charts create the claims.
    #[arg(long)]
    volumes_only: bool,
    /// The secret with the key of encrypted volumes. Without a namespace, it is in that of each claim.
    #[arg(long, value_name = "[NAMESPACE/]NAME", value_parser = secret_name)]
    key_secret: Option<String>,
}

const NAME_RULE: &str =
    "names in Kubernetes have a-z, 0-9, '-' and '.', with a letter or a digit at both ends";

fn class_name(text: &str) -> Result<String, &'static str> {
    (text.is_empty() || claim_name::is_valid(text)).then(|| text.to_owned()).ok_or(NAME_RULE)
}

fn secret_name(text: &str) -> Result<String, &'static str> {
    text.splitn(2, '/').all(claim_name::is_valid).then(|| text.to_owned()).ok_or(NAME_RULE)
}

/// The labels that say how a new volume is used.
pub(crate) fn labels_of(capabilities: &[wire::Capability]) -> Result<Vec<VolumeSetting>, Status> {
    let mut labels = BTreeMap::new();
    for capability in capabilities {
        let usage = Usage::of(Some(capability), FileSystem::default())?;
        let kind = match (&capability.kind, usage.file_system) {
            (Some(Kind::Mount(mount)), _) if mount.file_system.is_empty() => "",
            (_, found) => found.map_or("block", |(kind, _)| kind.name()),
        };
        let access = match usage.sharing {
            Sharing::OnePod => "ReadWriteOncePod",
            Sharing::OneNode | Sharing::OneNodeReads => "ReadWriteOnce",
            Sharing::ManyRead => "ReadOnlyMany",
            Sharing::ManyWrite => "ReadWriteMany",
        };
        if labels.is_empty() || usage.sharing == Sharing::ManyWrite {
            labels = [(TYPE, kind), (ACCESS, access)].into();
        }
    }
    Ok(labels
        .into_iter()
        .map(|(key, value)| VolumeSetting::Label(key.into(), value.into()))
        .collect())
}

fn claim_of(volume: &Volume) -> Option<(&String, String)> {
    volume.labels.get(NAMESPACE).zip(claim_name::read(&volume.labels))
}

/// A label from which no claim can be made, and the rule that it breaks. Admins may have set it.
fn wrong_label(
    volume: &Volume,
    namespace: &str,
    claim: &str,
) -> Option<(&'static str, &'static str)> {
    let label = |key| volume.labels.get(key).map(String::as_str);
    match (label(TYPE), label(ACCESS)) {
        _ if !claim_name::is_valid(namespace) => Some((NAMESPACE, NAME_RULE)),
        _ if !claim_name::is_valid(claim) => Some((CLAIM, NAME_RULE)),
        (Some(kind), _) if kind != "block" && kind.parse::<FileSystem>().is_err() => {
            Some((TYPE, "use block, ext4 or xfs"))
        }
        (_, None | Some("ReadWriteOnce" | "ReadWriteOncePod" | "ReadOnlyMany"))
        | (Some("block"), Some("ReadWriteMany")) => None,
        _ => Some((
            ACCESS,
            "use ReadWriteOnce, ReadWriteOncePod, ReadOnlyMany, or for a raw disk ReadWriteMany",
        )),
    }
}

impl Adoption {
    /// Gives the volumes to the controller. Returns a list for `kubectl create`, with their namespaces, volumes and claims.
    pub async fn run(&self, cluster: &Cluster) -> Result<Value, Failure> {
        let mut volumes = selection::volumes_or_all(cluster, &self.names).await?;
        let controller = self.controller(cluster).await?;
        let is_free = |it: &Volume| {
            let is_repeated = |own: &Tenancy| {
                Some(&own.controller) == controller.as_ref() && it.labels.contains_key(ADOPTED)
            };
            it.tenancy.as_ref().is_none_or(is_repeated)
                && it.retired.is_none()
                && it.feed != Some(Feed::Standby)
        };
        if self.names.is_empty() {
            volumes.retain(|it| claim_of(it).is_some() && is_free(it));
        }
        if let Some(Volume { name, .. }) = volumes.iter().find(|it| !is_free(it)) {
            let error = format!(
                "volume {name} belongs to a controller already, or is deleted or a standby"
            );
            return Err(Failure::new(Code::WrongState, error).with_hint(
                "leave it out, take a clone of it, undelete it, or promote its mirror",
            ));
        }
        self.check(&volumes)?;
        let handles = Handles::of(
            cluster.query(Queries::settings).await?.ok_or(Refusal::NotInitialised)?.0.cluster,
        );
        let namespaces: BTreeSet<_> =
            volumes.iter().filter_map(claim_of).map(|(namespace, _)| namespace).collect();
        let mut items: Vec<_> = namespaces
            .iter()
            .map(
                |name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
            )
            .collect();
        for volume in &volumes {
            let mut tenancy = volume.tenancy.clone();
            if let (None, Some(controller)) = (&tenancy, controller.clone()) {
                let settings = vec![VolumeSetting::Label(ADOPTED.into(), "yes".into())];
                change_settings(cluster, volume, settings).await?;
                let tenancy =
                    tenancy.insert(Tenancy { controller, ticket: Uuid::new_v4() }).clone();
                cluster.execute(Command::SetTenancy { volume: volume.id, tenancy }).await?;
            }
            items.extend(self.objects(
                volume,
                &handles.of_volume(volume.id),
                tenancy.map(|it| it.ticket),
            ));
        }
        items.retain(|it| !self.volumes_only || it["kind"] == "PersistentVolume");
        Ok(json!({"apiVersion": "v1", "kind": "List", "items": items}))
    }

    fn check(&self, volumes: &[Volume]) -> Result<(), Failure> {
        let mut claims = BTreeMap::new();
        for volume @ Volume { name, .. } in volumes {
            let Some((namespace, claim)) = claim_of(volume) else {
                let hint = format!(
                    "choose one with 'torusctl volume set {name} --label {NAMESPACE}=NAME --label \
                     {CLAIM}=NAME'"
                );
                return Err(Failure::new(
                    Code::WrongState,
                    format!("volume {name} has never been a claim"),
                )
                .with_hint(hint));
            };
            if let Some((key, rule)) = wrong_label(volume, namespace, &claim) {
                let error = format!("the label {key} of volume {name} is not valid: {rule}");
                return Err(Failure::new(Code::WrongState, error).with_hint(format!(
                    "change it with 'torusctl volume set {name} --label {key}=VALUE'"
                )));
            }
            if let Some(other) = claims.insert((namespace, claim.clone()), name) {
                let error =
                    format!("both {name} and {other} have been the claim {claim} in {namespace}");
                return Err(Failure::new(Code::Ambiguous, error).with_hint(format!(
                    "'torusctl backup list' shows which is newer; give the other a new claim with \
                     'torusctl volume set VOLUME --label {CLAIM}=NAME'"
                )));
            }
            if volume.key.is_some() && self.key_secret.is_none() {
                return Err(Failure::usage(format!(
                    "volume {name} is encrypted; add --key-secret"
                )));
            }
        }
        match claims.is_empty() {
            true => Err(Failure::new(Code::NotFound, "no volume is waiting for a claim")
                .with_hint("restore or promote them first")),
            false => Ok(()),
        }
    }

    /// An insecure cluster has none.
    async fn controller(&self, cluster: &Cluster) -> Result<Option<Name>, Failure> {
        if torus_dial::is_plain() {
            return Ok(None);
        }
        let mut all = cluster.query(Queries::credentials).await?;
        all.retain(|it| it.user.duty == Some(Duty::Controller) && !it.is_revoked);
        let names = all.into_iter().map(|it| (it.user.name.to_string(), it.user.name));
        let mut names: BTreeMap<_, _> = names
            .filter(|(name, _)| self.controller.as_ref().is_none_or(|it| it == name))
            .collect();
        match (names.pop_first(), names.is_empty()) {
            (Some((_, name)), true) => Ok(Some(name)),
            (Some(_), false) => Err(Failure::new(Code::Ambiguous, "there are several controllers")
                .with_hint("add --controller, as 'torusctl credentials list' shows it")),
            (None, _) => Err(Failure::new(Code::NotFound, "there is no such controller")
                .with_hint("install the driver first")),
        }
    }

    /// The PersistentVolume and its claim, which are bound to each other.
    fn objects(&self, volume: &Volume, handle: &str, ticket: Option<Uuid>) -> [Value; 2] {
        let label = |key| volume.labels.get(key).map(String::as_str);
        let (name, namespace, claim) =
            (format!("torus-{handle}"), label(NAMESPACE), claim_name::read(&volume.labels));
        let (kind, size) =
            (label(TYPE).or(label(Volume::FORMATTED)), json!({"storage": volume.size.to_string()}));
        let mut spec = json!({
            "accessModes": [label(ACCESS).unwrap_or("ReadWriteOnce")],
            "volumeMode": if kind == Some("block") { "Block" } else { "Filesystem" },
            "storageClassName": self.storage_class,
        });
        let mut of_claim = spec.clone();
        (of_claim["volumeName"], of_claim["resources"]) = (json!(name), json!({"requests": size}));
        (spec["capacity"], spec["claimRef"]) =
            (size, json!({"namespace": namespace, "name": claim}));
        spec["persistentVolumeReclaimPolicy"] = json!(self.reclaim_policy);
        spec["csi"] = json!({"driver": self.driver, "volumeHandle": handle});
        if kind != Some("block") {
            (spec["csi"]["fsType"], spec["mountOptions"]) =
                (json!(kind.unwrap_or(FileSystem::default().name())), json!(["discard"]));
        }
        if let Some(ticket) = ticket {
            spec["csi"]["volumeAttributes"] = json!({TICKET: ticket});
        }
        if let Some(secret) = self.key_secret.as_deref().filter(|_| volume.key.is_some()) {
            let (namespace, name) = secret
                .split_once('/')
                .map_or((namespace, secret), |(namespace, name)| (Some(namespace), name));
            spec["csi"]["nodeStageSecretRef"] = json!({"namespace": namespace, "name": name});
        }
        // The provisioner deletes only volumes with this annotation.
        let annotations = json!({"pv.kubernetes.io/provisioned-by": self.driver});
        [
            json!({
                "apiVersion": "v1",
                "kind": "PersistentVolume",
                "metadata": {"name": name, "annotations": annotations},
                "spec": spec,
            }),
            json!({
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "metadata": {"namespace": namespace, "name": claim},
                "spec": of_claim,
            }),
        ]
    }
}
