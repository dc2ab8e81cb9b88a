//! Helps pods that cannot help themselves: those whose volume was lost, and those that cannot end because the cluster is full.
//!
//! Nodes have no access to Kubernetes. One that has lost a volume says so with a label on it.

use std::time::{Duration, UNIX_EPOCH};

use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::Status;
use torus_client::clock::now_ms;
use torus_client::volumes::changes::change_settings;
use torus_metadata::{Command, Volume, VolumeSetting};

use super::Controller;
use super::api::{Api, Event, text};
use crate::names;

const INTERVAL: Duration = Duration::from_secs(10);
/// How long a pod may stay after kubelet has killed it, before its writes are given up.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a pod has this claim mounted. The claim of an ephemeral volume is named after its pod.
fn uses(pod: &Value, claim: &str) -> bool {
    let is_claim = |volume: &Value| {
        text(volume, "/persistentVolumeClaim/claimName") == claim
            || (volume["ephemeral"].is_object()
                && format!("{}-{}", text(pod, "/metadata/name"), text(volume, "/name")) == claim)
    };
    let has_started = |key: &&str| {
        pod["status"][key].as_array().into_iter().flatten().any(|it| it["containerID"].is_string())
    };
    pod["spec"]["volumes"].as_array().is_some_and(|volumes| volumes.iter().any(is_claim))
        && !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
        && ["containerStatuses", "initContainerStatuses"].iter().any(has_started)
}

/// The timestamp of a deletion is the end of the pod's grace period.
fn is_stuck(pod: &Value, now_ms: u64) -> bool {
    let end = humantime::parse_rfc3339(text(pod, "/metadata/deletionTimestamp"));
    end.is_ok_and(|end| end + KILL_TIMEOUT < UNIX_EPOCH + Duration::from_millis(now_ms))
}

fn is_replaced(pod: &Value) -> bool {
    pod["metadata"]["ownerReferences"]
        .as_array()
        .is_some_and(|all| all.iter().any(|it| it["controller"] == true))
}

impl Controller {
    /// Runs for ever, in a pod.
    pub(crate) async fn look_after_pods(&self, driver: &str) {
        let api = Api::of_pod().inspect_err(|it| {
            tracing::error!(error = it.line(), "cannot reach Kubernetes, so no pod is restarted")
        });
        let Ok(Some(api)) = api else { return };
        tokio::join!(self.recover_pods(&api, driver), self.report_states(&api, driver));
    }

    async fn recover_pods(&self, api: &Api, driver: &str) {
        loop {
            sleep(INTERVAL).await;
            if let Err(status) = self.recover_all(api, driver).await {
                tracing::warn!(error = status.message(), "cannot look after the pods");
            }
        }
    }

    async fn recover_all(&self, api: &Api, driver: &str) -> Result<(), Status> {
        let mut volumes = self.cluster.volumes().await?;
        let full = self.without_space(&volumes).await?;
        volumes.retain(|it| {
            it.labels.contains_key(Volume::LOST_ON) || (full.contains(&it.id) && it.lock.is_some())
        });
        if volumes.is_empty() {
            return Ok(());
        }
        let (claims, mut result) = (self.claims(api, driver).await?, Ok(()));
        for (volume, claim) in volumes.iter().filter_map(|it| Some((it, claims.get(&it.id)?))) {
            result = result.and(self.recover(api, volume, claim, full.contains(&volume.id)).await);
        }
        result
    }

    async fn recover(
        &self,
        api: &Api,
        volume: &Volume,
        claim: &Value,
        is_full: bool,
    ) -> Result<(), Status> {
        let pods_path = format!("namespaces/{}/pods", text(claim, "/namespace"));
        let mut pods = api.list(&pods_path).await?;
        pods.retain(|pod| uses(pod, text(claim, "/name")));
        // After the pods: a node removes its label before it starts a new one.
        let volume = self.volume(volume.id).await?;
        let are_stuck = is_full
            && volume.lock.is_some()
            && !pods.is_empty()
            && pods.iter().all(|pod| is_stuck(pod, now_ms()));
        // Otherwise another node has the lock by now.
        if are_stuck && is_node_ready(api, &pods[0]).await? {
            let what = "cannot end, because its writes wait for space in Torus; those that were not synced are dropped";
            report(api, claim, &pods[0], "WritesDropped", what).await?;
            return self.evict(&volume).await;
        }
        let Some(node) = volume.labels.get(Volume::LOST_ON) else { return Ok(()) };
        pods.retain(|pod| names::label(text(pod, "/spec/nodeName")) == *node);
        if pods.is_empty() {
            let settings = vec![VolumeSetting::Label(Volume::LOST_ON.to_owned(), String::new())];
            change_settings(&self.cluster, &volume, settings).await?;
        }
        for pod in pods.iter().filter(|it| it["metadata"]["deletionTimestamp"].is_null()) {
            let next =
                if is_replaced(pod) { "it is restarted" } else { "delete it, and create it again" };
            let what = format!(
                "has lost its disk, because volume {} was taken from node {node} or its disk there has ended; {next}",
                volume.name
            );
            report(api, claim, pod, "VolumeLost", &what).await?;
            if is_replaced(pod) {
                let options = json!({"preconditions": {"uid": pod["metadata"]["uid"]}});
                api.request(
                    Method::DELETE,
                    &format!("{pods_path}/{}", text(pod, "/metadata/name")),
                    Some(options),
                )
                .await?;
            }
        }
        Ok(())
    }

    /// The I/O that waits on its node then fails.
    pub(super) async fn evict(&self, volume: &Volume) -> Result<(), Status> {
        tracing::warn!(
            volume = volume.name,
            "taking the volume from its node, as the cluster is full"
        );
        self.cluster
            .execute(Command::EvictWriter { volume: volume.id, epoch: volume.epoch })
            .await?;
        Ok(())
    }
}

async fn is_node_ready(api: &Api, pod: &Value) -> Result<bool, Status> {
    let node =
        api.request(Method::GET, &format!("nodes/{}", text(pod, "/spec/nodeName")), None).await?;
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    Ok(conditions.any(|it| it["type"] == "Ready" && it["status"] == "True"))
}

/// Adds an event to a claim, once for each pod and reason.
async fn report(
    api: &Api,
    claim: &Value,
    pod: &Value,
    reason: &str,
    what: &str,
) -> Result<(), Status> {
    let message = format!("Pod {} {what}", text(pod, "/metadata/name"));
    let key = format!("{} {reason}", pod["metadata"]["uid"]);
    Ok(api
        .add_event(claim, &key, &Event { is_warning: true, reason: reason.to_owned(), message })
        .await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_that_have_started_with_a_claim_use_it() {
        let mut pod = json!({
            "metadata": {"name": "web", "deletionTimestamp": "1970-01-01T00:01:00Z"},
            "spec": {"volumes": [
                {"name": "a", "persistentVolumeClaim": {"claimName": "db"}},
                {"name": "tmp", "ephemeral": {}},
            ]},
            "status": {"phase": "Pending", "containerStatuses": [{}]},
        });
        let used = |pod: &Value| ["db", "web-tmp", "web-a"].map(|claim| uses(pod, claim));
        assert_eq!(used(&pod), [false; 3]);
        pod["status"]["initContainerStatuses"] = json!([{"containerID": "1"}]);
        assert_eq!(used(&pod), [true, true, false]);
        pod["status"]["phase"] = "Succeeded".into();
        assert_eq!(used(&pod), [false; 3]);
        assert_eq!(
            [is_stuck(&pod, 90_000), is_stuck(&pod, 90_001), is_stuck(&json!({}), u64::MAX / 2)],
            [false, true, false]
        );
    }
}
