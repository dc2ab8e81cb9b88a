//! Runs a command for several volumes or snapshots.

use std::fmt::Display;

use serde_json::json;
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
    let (mut text, mut results, mut failure) = (String::new(), Vec::new(), None);
    for one in chosen {
        match job(one).await {
            Ok(report) => {
                text += &report.text;
                results.push(report.json);
            }
            Err(error) => {
                let done = format!("stopped after {} of {}", results.len(), chosen.len());
                failure = Some(error.context(done));
                break;
            }
        }
    }
    Ok(Report { failure, ..Report::new(text, json!({ "results": results })) })
}
