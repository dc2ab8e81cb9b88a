//! Changes the settings of a volume when its claim gets another VolumeAttributesClass.

use tonic::Status;
use torus_client::volumes::operations::SettingsChange;
use torus_client::{Code, Failure};
use torus_metadata::FeatureLevel;

use super::parameters::attributes;
use super::{Controller, log_warnings};
use crate::wire;

impl Controller {
    /// One command changes all settings or none. What the class does not name stays as it is (CSI specification,
    /// `ControllerModifyVolume`).
    pub(super) async fn modify(
        &self,
        request: wire::Modification,
    ) -> Result<wire::Nothing, Status> {
        let id = self.id_of(&request.volume).await?;
        let settings = attributes(&request.mutable_parameters)?;
        let _guard = self.volumes.lock(id).await;
        let volume = self.volume(id).await?;
        self.cluster.require(FeatureLevel::ATTRIBUTES).await?;
        let change = SettingsChange::prepare(&self.cluster, settings).await?;
        let changed = change.apply(&self.cluster, &volume).await.map_err(refusal)?;
        tracing::info!(volume = volume.name, "modified");
        log_warnings(&volume, changed.warnings);
        Ok(wire::Nothing {})
    }
}

/// The specification has one code for all settings that a volume cannot have. Kubernetes then shows the change as infeasible.
fn refusal(failure: Failure) -> Status {
    match failure.code() {
        Code::Usage | Code::Unsafe | Code::WrongState => Status::invalid_argument(failure.line()),
        _ => failure.into(),
    }
}
