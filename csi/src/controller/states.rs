//! Puts changes of the states of volumes on their claims as events.
//!
//! Kubernetes shows a volume's condition only with a further sidecar, and version 1.13 of the CSI specification has dropped that
//! field (container-storage-interface/spec, pull request 604).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use tonic::Status;
use torus_blockstore::VolumeId;
use torus_client::Code;
use torus_client::clock::now_ms;
use torus_client::metadata::Metadata;
use torus_client::status::causes;
use torus_metadata::VolumeState;

use super::Controller;
use super::api::{Api, Event};

const INTERVAL: Duration = Duration::from_secs(10);
/// Longer than an election.
const DEADLINE: Duration = Duration::from_secs(15);
/// Kubernetes keeps an event for an hour (`--event-ttl` of kube-apiserver), so a warning is repeated while it holds.
const REPEAT_MS: u64 = 45 * 60_000;

/// The state of a volume, and that in words.
type Finding = (VolumeState, String);

/// The volumes that were last reported in another state than healthy, with the time of that.
#[derive(Default)]
struct Reported(BTreeMap<VolumeId, (VolumeState, u64)>);

impl Reported {
    /// An unknown state passes within seconds, and is no news.
    fn is_due(&self, id: VolumeId, state: VolumeState, now_ms: u64) -> bool {
        let (told, at_ms) = self.0.get(&id).copied().unwrap_or((VolumeState::Healthy, now_ms));
        state != VolumeState::Unknown && (state != told || now_ms.abs_diff(at_ms) >= REPEAT_MS)
    }

    fn note(&mut self, id: VolumeId, state: VolumeState, now_ms: u64) {
        match state {
            VolumeState::Healthy => self.0.remove(&id),
            _ => self.0.insert(id, (state, now_ms)),
        };
    }
}

impl Controller {
    /// Runs for ever.
    pub(super) async fn report_states(&self, api: &Api, driver: &str) {
        let (mut reported, mut findings) = Default::default();
        loop {
            sleep(INTERVAL).await;
            let round = async {
                self.look(&mut findings).await?;
                self.report(api, driver, &findings, &mut reported).await
            };
            if let Err(status) = round.await {
                tracing::warn!(error = status.message(), "cannot report the states of volumes");
            }
        }
    }

    async fn look(&self, findings: &mut BTreeMap<VolumeId, Finding>) -> Result<(), Status> {
        let read = Metadata::read(&self.cluster.with_deadline(DEADLINE)).await;
        if let Err(failure) = &read
            && failure.code() == Code::Unavailable
        {
            let text = "unavailable (the driver gets no answer from the metadata of Torus)";
            findings.values_mut().for_each(|it| *it = (VolumeState::Unavailable, text.to_owned()));
            return Ok(());
        }
        let metadata = read?;
        // They are kept, and cannot be read during an outage.
        self.handles().await?;
        let judged = metadata.volumes.iter().zip(metadata.judge(&metadata.volumes));
        let found = judged.map(|(volume, verdict)| {
            (volume.id, (verdict.state(), causes::line(volume, &verdict, metadata.level)))
        });
        *findings = found.collect();
        Ok(())
    }

    async fn report(
        &self,
        api: &Api,
        driver: &str,
        findings: &BTreeMap<VolumeId, Finding>,
        reported: &mut Reported,
    ) -> Result<(), Status> {
        let now_ms = now_ms();
        reported.0.retain(|id, _| findings.contains_key(id));
        let due: Vec<_> = findings
            .iter()
            .filter(|(id, (state, _))| reported.is_due(**id, *state, now_ms))
            .collect();
        if due.is_empty() {
            return Ok(());
        }
        let (claims, mut result) = (self.claims(api, driver).await?, Ok(()));
        for (id, finding) in due {
            let added = match claims.get(id) {
                Some(claim) => api.add_event(claim, &now_ms.to_string(), &event(finding)).await,
                None => Ok(()),
            };
            // A namespace that is being deleted takes no events, which must not hold up the others.
            result = result.and(added.map(|()| reported.note(*id, finding.0, now_ms)));
        }
        Ok(result?)
    }
}

fn event((state, text): &Finding) -> Event {
    let reason = match state {
        VolumeState::Healthy => "VolumeHealthy",
        VolumeState::Unknown => "VolumeUnknown",
        VolumeState::Degraded => "VolumeDegraded",
        VolumeState::Full => "VolumeFull",
        VolumeState::Unavailable => "VolumeUnavailable",
        VolumeState::Damaged => "VolumeDamaged",
    };
    let is_warning = *state != VolumeState::Healthy;
    let advice = if is_warning { "; see 'torusctl status'" } else { "" };
    Event {
        is_warning,
        reason: reason.to_owned(),
        message: format!("The volume is {text}{advice}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_reported_once_and_a_lasting_warning_before_it_expires() {
        use VolumeState::{Degraded, Healthy, Unavailable, Unknown};

        let (mut reported, id) = (Reported::default(), VolumeId::new(1).unwrap());
        let looks = [
            (0, Healthy, false),
            (1, Unknown, false),
            (2, Degraded, true),
            (3, Unknown, false),
            (4, Degraded, false),
            (47, Degraded, true),
            (48, Unavailable, true),
            (49, Healthy, true),
            (200, Healthy, false),
        ];
        for (minute, state, is_due) in looks {
            assert_eq!(reported.is_due(id, state, minute * 60_000), is_due, "minute {minute}");
            if is_due {
                reported.note(id, state, minute * 60_000);
            }
        }
    }
}
