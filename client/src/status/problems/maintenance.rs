//! Hosts that are in maintenance, and settings that turn a protection off.

use super::{Problem, ProblemCode};
use crate::clock::{span, utc};
use crate::metadata::Metadata;
use crate::size::Bytes;

const DAY_MS: u64 = 24 * 3_600_000;
/// At this rate, a peer needs twelve days for a terabyte.
const TINY_RATE: u64 = 1 << 20;

pub(super) fn of_settings(metadata: &Metadata) -> impl Iterator<Item = Problem> {
    let healing = metadata.healing;
    let of_setting = |setting: &str, effect: String, default: &str| {
        let task =
            format!("run 'torusctl cluster set {setting} {default}' when that is no longer wanted");
        ProblemCode::ProtectionOff.problem(format!("{effect}: {task}")).about(setting)
    };
    let delay = match healing.after_ms {
        None => Some("not rebuilt".to_owned()),
        Some(ms) => (ms > DAY_MS).then(|| format!("rebuilt only after {}", span(ms))),
    };
    let delay = delay.map(|delay| {
        of_setting("heal-after", format!("the blocks of a dead disk are {delay}"), "10m")
    });
    let rate = healing.rebuild_rate.filter(|rate| *rate <= TINY_RATE).map(|rate| {
        let effect = format!("each disk rebuilds missing copies at only {}/s", Bytes(rate));
        of_setting("rebuild-rate", effect, "auto")
    });
    let reserve = healing.reserve_lent_until_ms.map(|ms| {
        let problem = ProblemCode::ProtectionOff.problem(format!(
            "writers may use half of the reserve of the disks until {}: run 'torusctl cluster \
             lend-reserve --for 0s' when there is room again",
            utc(ms)
        ));
        problem.about("reserve")
    });
    [delay, rate, reserve].into_iter().flatten()
}

pub(super) fn of_maintenance(metadata: &Metadata) -> impl Iterator<Item = Problem> {
    metadata.maintenance.iter().map(|(host, until_ms)| {
        let message = format!(
            "host {host} is in maintenance until {}, so its blocks are not rebuilt and its \
             warnings are not sent: run 'torusctl cluster maintenance off --host {host}' if the \
             work ends earlier",
            utc(*until_ms)
        );
        ProblemCode::HostMaintenance.problem(message).about(host)
    })
}
