//! `torusctl iostat`: the load of volumes, for scripts.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::sleep;
use torus_client::Failure;
use torus_client::clock::{duration, now_ms};
use torus_client::cluster::Cluster;
use torus_client::records::to_json;
use torus_client::records::volumes::VolumeResult;
use torus_client::size::Bytes;
use torus_client::status::load::{Load, milliseconds};
use torus_client::volumes::selection;
use torus_host::{interrupt, output};

use crate::ctl::arguments::IostatArguments;
use crate::report::table;

pub(super) async fn run(
    cluster: &Cluster,
    options: &IostatArguments,
    json: bool,
) -> Result<(), Failure> {
    interrupt::token()?.run_until_cancelled(repeat(cluster, options, json)).await.unwrap_or(Ok(()))
}

async fn repeat(cluster: &Cluster, options: &IostatArguments, json: bool) -> Result<(), Failure> {
    // A time alone is the interval, as for iostat(1).
    let (pattern, seconds) = match (&options.volume, &options.seconds) {
        (Some(word), None) if duration(word).is_ok() => (&None, &options.volume),
        both => both,
    };
    let interval =
        seconds.as_deref().map_or(Ok(Duration::from_secs(1)), duration).map_err(Failure::usage)?;
    if !(1..=3600).contains(&interval.as_secs()) {
        return Err(Failure::usage("the time between two outputs must be from 1 second to 1 hour"));
    }
    let mut before = None;
    for _ in 0..options.count.unwrap_or(if seconds.is_some() { u64::MAX } else { 1 }) {
        if before.is_some() {
            sleep(interval).await;
        }
        let volumes = match pattern {
            Some(_) => selection::volumes(cluster, pattern.as_slice()).await?,
            None => cluster.volumes().await?,
        };
        let now = cluster.activity().await?;
        let chosen = volumes.iter().filter(|volume| options.labels.matches(volume));
        let mut loads: Vec<_> = chosen.map(|it| Load::of(it, &now, before.as_ref())).collect();
        loads.retain(|it| {
            pattern.is_some() || it.is_in_use() || (options.last_hour && it.last_hour.requests > 0)
        });
        loads.sort_by_key(|it| {
            (Reverse(options.last_hour.then_some(it.last_hour.written_bytes)), it.name)
        });
        let text = match (json, options.last_hour) {
            (true, _) => {
                format!("{}\n", to_json(VolumeResult::Loads { at_ms: now_ms(), volumes: &loads }))
            }
            (false, true) => sums(&loads),
            (false, false) => rates(&loads),
        };
        if !output::print(&text)? {
            break;
        }
        before = Some(now);
    }
    Ok(())
}

fn rates(loads: &[Load<'_>]) -> String {
    let row = |it: &Load<'_>| {
        let iops = [&it.read, &it.write].map(|it| format!("{:.0}", it.iops));
        let bytes = [&it.read, &it.write].map(|it| Bytes(it.bytes_per_second).to_string());
        let latency = [&it.read, &it.write, &it.flush].map(|it| milliseconds(it.latency_micros));
        let waits = [it.queue.to_string(), format!("{}%", it.throttled_percent)];
        it.row(iops.into_iter().chain(bytes).chain(latency).chain(waits))
    };
    let heading = [
        "VOLUME", ">R/S", ">W/S", ">READ/S", ">WRITE/S", ">R_MS", ">W_MS", ">F_MS", "?>QUEUE",
        "?>HELD",
    ];
    table(&heading, loads.iter().map(row))
}

fn sums(loads: &[Load<'_>]) -> String {
    let row = |Load { name, last_hour: it, .. }: &Load<'_>| {
        let [read, written] = [it.read_bytes, it.written_bytes].map(|it| Bytes(it).to_string());
        vec![(*name).to_owned(), it.requests.to_string(), read, written]
    };
    table(&["VOLUME", ">REQUESTS", ">READ", ">WRITTEN"], loads.iter().map(row))
}
