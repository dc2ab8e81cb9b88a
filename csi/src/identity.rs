//! How the driver introduces itself to the sidecars and to kubelet.

use tokio_util::sync::CancellationToken;
use tonic::{Request, Response};

use crate::features;
use crate::registration::registration_server::Registration;
use crate::registration::{self};
use crate::service::Answer;
use crate::wire::identity_server::Identity;
use crate::wire::{Nothing, PluginFeatures, PluginInfo};

#[derive(Clone)]
pub(crate) struct Plugin {
    pub(crate) name: String,
    /// It is cancelled when kubelet has accepted the driver.
    pub(crate) registered: CancellationToken,
}

#[tonic::async_trait]
impl Identity for Plugin {
    async fn get_plugin_info(&self, _: Request<Nothing>) -> Answer<PluginInfo> {
        let (name, version) = (self.name.clone(), env!("CARGO_PKG_VERSION").to_owned());
        Ok(Response::new(PluginInfo { name, version }))
    }

    async fn get_plugin_capabilities(&self, _: Request<Nothing>) -> Answer<PluginFeatures> {
        Ok(Response::new(features::of_plugin()))
    }

    /// The cluster is not asked: a restart of the driver would not bring it back.
    async fn probe(&self, _: Request<Nothing>) -> Answer<Nothing> {
        Ok(Response::new(Nothing {}))
    }
}

#[tonic::async_trait]
impl Registration for Plugin {
    async fn get_info(&self, _: Request<registration::Nothing>) -> Answer<registration::Plugin> {
        let (kind, name, versions) =
            ("CSIPlugin".to_owned(), self.name.clone(), vec!["1.0.0".to_owned()]);
        Ok(Response::new(registration::Plugin { kind, name, versions }))
    }

    async fn notify_registration_status(
        &self,
        verdict: Request<registration::Verdict>,
    ) -> Answer<registration::Nothing> {
        match verdict.into_inner() {
            verdict if verdict.is_registered => {
                tracing::info!("kubelet has registered the driver");
                self.registered.cancel();
            }
            verdict => tracing::error!(error = verdict.error, "kubelet has refused the driver"),
        }
        Ok(Response::new(registration::Nothing {}))
    }
}
