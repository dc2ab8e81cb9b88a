//! The options that let a script run twice. With them, the JSON says whether anything has `changed`.

use std::fmt::Display;

use clap::Args;
use torus_client::backups::{Fill, jobs};
use torus_client::cluster::Cluster;
use torus_client::{Code, Failure};

use super::progress::Progress;
use crate::report::Report;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct IfNotExists {
    /// Succeed if it exists already, and leave it as it is.
    #[arg(long)]
    pub(crate) if_not_exists: bool,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct IfExists {
    /// Skip what does not exist.
    #[arg(long)]
    pub(crate) if_exists: bool,
}

impl IfNotExists {
    /// For the result of a command that creates one thing.
    pub(crate) fn accept(self, result: Result<Report, Failure>) -> Result<Report, Failure> {
        if self.if_not_exists {
            accept(result, Code::AlreadyExists, "It exists already")
        } else {
            result
        }
    }

    /// Whether this is a failure that [`accept`](Self::accept) turns into a success.
    pub(crate) fn would_excuse(self, result: &Result<Report, Failure>) -> bool {
        self.if_not_exists && result.as_ref().is_err_and(|it| it.code() == Code::AlreadyExists)
    }

    /// For an import. An earlier run may have been interrupted, so this waits for it.
    pub(crate) async fn accept_filled(
        self,
        cluster: &Cluster,
        volume: &str,
        fill: &Fill,
        result: Result<Report, Failure>,
    ) -> Result<Report, Failure> {
        if self.would_excuse(&result) {
            jobs::await_fill(cluster, volume, fill.wait, &Progress::idle()).await?;
        }
        self.accept(result)
    }
}

impl IfExists {
    /// For the result of a command that deletes one thing, or those that [`narrow`](Self::narrow) has left.
    pub(crate) fn accept(self, result: Result<Report, Failure>) -> Result<Report, Failure> {
        if self.if_exists { accept(result, Code::NotFound, "It does not exist") } else { result }
    }

    /// Leaves out the names that are not found, unless that is all of them.
    pub(crate) async fn narrow<N: Clone + Display, T>(
        self,
        names: &[N],
        find: impl AsyncFn(&[N]) -> Result<T, Failure>,
    ) -> Result<Vec<N>, Failure> {
        // An unset variable of a script must not look like a success.
        if self.if_exists && names.iter().any(|it| it.to_string().trim().is_empty()) {
            return Err(Failure::usage("a name is empty"));
        }
        let mut found = Vec::new();
        for name in names.chunks(1).filter(|_| self.if_exists && names.len() > 1) {
            match find(name).await {
                Err(failure) if failure.code() == Code::NotFound => {}
                result => found.extend_from_slice(result.map(|_| name)?),
            }
        }
        Ok(if found.is_empty() { names.to_vec() } else { found })
    }
}

fn accept(result: Result<Report, Failure>, code: Code, why: &str) -> Result<Report, Failure> {
    match result {
        Err(failure) if failure.code() == code => Ok(unchanged(why)),
        Ok(report) if report.json["changed"].is_null() => Ok(report.with_changed(true)),
        result => result,
    }
}

pub(crate) fn unchanged(why: &str) -> Report {
    Report::new(format!("{why}, so nothing was changed.\n"), ()).with_changed(false)
}
