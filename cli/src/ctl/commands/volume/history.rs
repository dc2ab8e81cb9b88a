//! `torusctl volume history` and `rewind`.

use torus_client::Failure;
use torus_client::clock::{Second, span};
use torus_client::cluster::Cluster;
use torus_client::records::volumes::rewound;
use torus_client::size::Bytes;
use torus_client::volumes::history::chart::{self, Chart, Extent, Gap, Step};
use torus_client::volumes::history::{self, covered_text};
use torus_client::volumes::warning::Warned;
use torus_metadata::Volume;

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
    format!(
        "\nEach row covers {}. Trimmed (-) is what the file system has reported as unused.\n{}",
        span(*step_ms),
        table(&["FROM", ">WRITTEN", ">TRIMMED", ""], rows)
    )
}

pub(super) async fn rewind(
    cluster: &Cluster,
    names: &[String],
    to: Second,
    shrinks: bool,
    batch: &Batch,
) -> Result<Report, Failure> {
    let (volumes, progress) = (batch.volumes(cluster, names).await?, Progress::idle());
    if batch.dry_run {
        let warnings = history::check(&volumes, to)?.warnings;
        let keeps_size = history::keeps_size(cluster, shrinks).await?;
        let line = |it: &Volume| match keeps_size {
            true => format!(
                "Would rewind {} to {to}, and keep its size of {}.\n",
                it.name,
                Bytes(it.size)
            ),
            false => format!(
                "Would rewind {} to {to}, and give it the size that it had then.\n",
                it.name
            ),
        };
        let mut report = trial("rewind", volumes.iter().map(|it| it.name.clone()));
        (report.text, report.json["to_ms"]) = (volumes.iter().map(line).collect(), to.ms().into());
        let in_use = volumes
            .iter()
            .filter_map(|it| Some(format!("{} must first be closed by {}.", it.name, it.user()?)));
        report.warnings.extend(in_use);
        return Ok(report.with_warnings(warnings));
    }
    let Warned { value: ordered, warnings } =
        history::rewind_or_shrink(cluster, &volumes, to, shrinks, &progress).await?;
    let (mut done, mut text, mut failure) = (Vec::new(), String::new(), None);
    for (order, volume) in ordered.iter().zip(&volumes) {
        match order.finish(cluster, &progress).await {
            Ok(after) => {
                let sizes = format!(
                    " Its size has changed from {} to {}.",
                    Bytes(volume.size),
                    Bytes(after.size)
                );
                text += &format!(
                    "Rewound volume {} to {to}.{}\n",
                    after.name,
                    if after.size == volume.size { "" } else { &sizes }
                );
                done.push(after);
            }
            Err(error) => _ = failure.get_or_insert(error.context(&volume.name)),
        }
    }
    text += &history::undo_text(&done);
    let report = Report::new(text, rewound(&done, to)).with_changed(!done.is_empty());
    Ok(Report { failure, ..report.with_warnings(warnings) })
}
