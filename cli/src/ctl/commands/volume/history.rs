//! `torusctl volume history` and `rewind`.

use torus_client::Failure;
use torus_client::clock::{Second, span};
use torus_client::cluster::Cluster;
use torus_client::records::volumes::rewound;
use torus_client::size::Bytes;
use torus_client::volumes::history::chart::{self, Chart, Extent, Gap, Step};
use torus_client::volumes::history::{self, covered_text};
use torus_client::volumes::warning::Warned;

use crate::ctl::batch::{Batch, trial};
use crate::ctl::progress::Progress;
use crate::report::{Report, table};

/// Characters of the longest bar.
const BAR: u128 = 30;

pub(super) async fn show(cluster: &Cluster, name: &str, extent: Extent) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let Warned { value: (volume, chart), warnings } =
        chart::read(cluster, volume, extent, &Progress::idle()).await?;
    let shortened = if chart.shortened { ", but was shortened for want of space" } else { "" };
    let rewinds =
        chart.rewinds_ms.iter().map(|ms| format!("Rewound:  after {}\n", Second(ms / 1000)));
    let text = format!(
        "History:  {}{shortened}; it takes about {} per copy\nCovers:   {}\n{}{}{}",
        span(chart.history_ms),
        Bytes(chart.history_bytes),
        covered_text(&volume, Second::now()).join("\n          "),
        String::from_iter(rewinds),
        gaps_text(&chart.gaps),
        steps_text(&chart)
    );
    let name = &volume.name;
    let next = match chart.step_ms {
        1000 => format!(
            "'torusctl volume clone {name} --as-of TIME NEW_NAME' gets what was there before a row."
        ),
        _ => "--from TIME and --to TIME show a span in shorter steps, down to seconds.".to_owned(),
    };
    Ok(Report::new(text, chart).with_warnings(warnings).with_next_step(next))
}

fn gaps_text(gaps: &[Gap]) -> String {
    if gaps.is_empty() {
        return String::new();
    }
    let row = |it: &Gap| {
        let [first, last] = [it.first_ms, it.last_ms].map(|ms| Second(ms / 1000).local());
        vec![first, last, Bytes(it.written).to_string(), Bytes(it.trimmed).to_string()]
    };
    format!(
        "\n{}",
        table(&["SECONDS GIVEN UP FROM", "UNTIL", ">WRITTEN", ">TRIMMED"], gaps.iter().map(row))
    )
}

/// Steps without a change are left out.
fn steps_text(Chart { steps, step_ms, gaps, .. }: &Chart) -> String {
    let (Some(first), Some(last)) = (steps.first(), steps.last()) else {
        return "\nThe history has nothing of this span.\n".to_owned();
    };
    let (first, end) = (Second(first.at_ms / 1000), Second((last.at_ms + step_ms) / 1000));
    let most = steps.iter().map(|it| u128::from(it.written) + u128::from(it.trimmed)).max();
    let Some(most) = most.filter(|it| *it > 0) else {
        let (other, end) = (if gaps.is_empty() { "" } else { " else" }, end.min(Second::now()));
        return format!("\nNothing{other} was written from {first} until {end}.\n");
    };
    let bar = |sign: &str, bytes: u64| {
        sign.repeat(usize::try_from((u128::from(bytes) * BAR).div_ceil(most)).unwrap_or(0))
    };
    let row = |it: &Step| {
        let [written, trimmed] = [it.written, it.trimmed].map(|it| Bytes(it).to_string());
        vec![
            Second(it.at_ms / 1000).local(),
            written,
            trimmed,
            bar("#", it.written) + &bar("-", it.trimmed),
        ]
    };
    let rows = steps.iter().filter(|it| it.written > 0 || it.trimmed > 0).map(row);
    let heading = format!("{} FROM", span(*step_ms).to_uppercase());
    format!("\n{}", table(&[&heading, ">WRITTEN", ">TRIMMED", ""], rows))
}

pub(super) async fn rewind(
    cluster: &Cluster,
    names: &[String],
    to: Second,
    batch: &Batch,
) -> Result<Report, Failure> {
    let (volumes, progress) = (batch.volumes(cluster, names).await?, Progress::idle());
    if batch.dry_run {
        let warnings = history::check(&volumes, to)?.warnings;
        return Ok(trial("rewind", volumes.into_iter().map(|it| it.name)).with_warnings(warnings));
    }
    let Warned { value: ordered, warnings } =
        history::rewind(cluster, &volumes, to, &progress).await?;
    let (mut done, mut failure) = (Vec::new(), None);
    for (order, volume) in ordered.iter().zip(&volumes) {
        match order.finish(cluster, &progress).await {
            Ok(volume) => done.push(volume),
            Err(error) => _ = failure.get_or_insert(error.context(&volume.name)),
        }
    }
    let mut text: String =
        done.iter().map(|it| format!("Rewound volume {} to {to}.\n", it.name)).collect();
    text += &history::undo_text(&done);
    let report = Report::new(text, rewound(&done, to)).with_changed(!done.is_empty());
    Ok(Report { failure, ..report.with_warnings(warnings) })
}
