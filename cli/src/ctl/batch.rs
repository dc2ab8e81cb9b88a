//! Runs a command for several volumes or snapshots.

use std::fmt::Display;
use std::ops::Deref;

use clap::Args;
use clap::builder::ArgPredicate::IsPresent;
use torus_client::cluster::Cluster;
use torus_client::volumes::selection::{self, is_pattern};
use torus_client::{Code, Failure};
use torus_metadata::{Snapshot, Volume};

use crate::report::Report;

/// The volumes of a command that has a [`Batch`]. Labels alone choose from all.
#[derive(Debug, Args)]
pub(crate) struct Names {
    /// Names, or patterns like 'db-*'.
    #[arg(
        value_name = "VOLUME",
        required_unless_present = "label",
        default_value_if("label", IsPresent, "*")
    )]
    names: Vec<String>,
}

impl Deref for Names {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.names
    }
}

/// The options of commands that take patterns.
#[derive(Debug, Args)]
pub(crate) struct Batch {
    #[command(flatten)]
    pub(crate) labels: LabelFilter,
    /// Only list what the names select, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LabelFilter {
    /// Only volumes with this label. With several, a volume needs all.
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub(crate) label: Vec<String>,
}

impl LabelFilter {
    pub(crate) fn matches(&self, volume: &Volume) -> bool {
        self.label.iter().all(|label| volume.has_label(label))
    }
}

/// A volume or a snapshot.
pub(crate) trait Item {
    fn volume(&self) -> &Volume;
    fn name(&self) -> String;
}

impl Item for Volume {
    fn volume(&self) -> &Volume {
        self
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

impl Item for (&Volume, &Snapshot) {
    fn volume(&self) -> &Volume {
        self.0
    }

    fn name(&self) -> String {
        format!("{}@{}", self.0.name, self.1.name)
    }
}

/// The result of `--dry-run`.
pub(crate) fn trial(verb: &str, names: impl Iterator<Item = String>) -> Report {
    let names: Vec<String> = names.collect();
    let text: String = names.iter().map(|name| format!("Would {verb} {name}.\n")).collect();
    Report::new(text, serde_json::json!({ "selected": names })).with_changed(false)
}

impl Batch {
    pub(crate) async fn volumes(
        &self,
        cluster: &Cluster,
        names: &[String],
    ) -> Result<Vec<Volume>, Failure> {
        self.labelled(selection::volumes(cluster, names).await?)
    }

    /// Like a pattern, labels must select something.
    pub(crate) fn labelled<T: Item>(&self, mut named: Vec<T>) -> Result<Vec<T>, Failure> {
        selection::check_labels(&self.labels.label)?;
        named.retain(|it| self.labels.matches(it.volume()));
        if named.is_empty() {
            return Err(Failure::new(Code::NotFound, "none of these volumes has the labels")
                .with_hint("'torusctl volume info' shows them"));
        }
        Ok(named)
    }

    /// Runs `job` for what `names` have chosen, up to the first failure. The JSON for one plain name is that of the job.
    pub(crate) async fn each<T: Item>(
        &self,
        verb: &str,
        names: &[impl Display],
        chosen: &[T],
        job: impl AsyncFn(&T) -> Result<Report, Failure>,
    ) -> Result<Report, Failure> {
        if self.dry_run {
            return Ok(trial(verb, chosen.iter().map(T::name)));
        }
        if let ([name], [one]) = (names, chosen)
            && !is_pattern(&name.to_string())
        {
            return job(one).await;
        }
        let mut all = Report::new("", ());
        let mut results = Vec::new();
        for one in chosen {
            match job(one).await {
                Ok(report) => {
                    all.text += &report.text;
                    all.next_steps.extend(report.next_steps);
                    let named = report.warnings.iter().map(|it| format!("{}: {it}", one.name()));
                    all.warnings.extend(named);
                    results.push(report.json);
                }
                Err(error) => {
                    let done = format!("stopped after {} of {}", results.len(), chosen.len());
                    all.failure = Some(error.context(done));
                    break;
                }
            }
        }
        let has_changed = results.iter().any(|it| it["changed"] != false);
        all.json["results"] = results.into();
        Ok(all.with_changed(has_changed))
    }
}
