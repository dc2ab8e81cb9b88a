//! Runs a command for several volumes or snapshots.

use std::fmt::Display;

use torus_client::Failure;
use torus_client::volumes::selection::is_pattern;

use crate::report::Report;

/// Runs `job` for what `names` have chosen, up to the first failure. The JSON for one plain name is that of the job.
pub(crate) async fn each<T>(
    names: &[impl Display],
    chosen: &[T],
    job: impl AsyncFn(&T) -> Result<Report, Failure>,
) -> Result<Report, Failure> {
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
                results.push(report.json);
            }
            Err(error) => {
                let done = format!("stopped after {} of {}", results.len(), chosen.len());
                all.failure = Some(error.context(done));
                break;
            }
        }
    }
    all.json["results"] = results.into();
    Ok(all)
}
