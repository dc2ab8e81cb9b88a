//! Opens and clones volumes as they were at random seconds, and rewinds them. Meanwhile an operator changes their histories, the
//! clock is set wrong, and the peer that replays the log is killed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_metadata::{
    Command, Error, Outcome, Past, Provision, Shortening, Snapshot as Point, SnapshotId, SpanLog,
    Task, Volume, VolumeSetting,
};
use torus_simulation::Chance;
use torus_volume::{OpenError, open_second, replay, rewind};

use super::cluster::{Client, Cluster, Tracked};
use super::oracle::Snapshot;
use super::workload::{Failure, User, read_whole};
use super::{chain, check, restores, wall};

/// How the names of the clones begin.
const CLONE: &str = "as-of-";
/// Time limit for a clone or a rewind without faults.
const LIMIT: Duration = Duration::from_secs(300);
/// Longer than a command may be on its way, and than a session lasts.
const SETTLING_TIME: Duration = Duration::from_secs(40);

/// The histories of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Histories {
    pub(crate) period_ms: u64,
    /// They are turned off and on, and give way.
    are_shortened: bool,
    /// The clock is set wrong by up to this much.
    clock_error_ms: i64,
}

impl Histories {
    pub(crate) fn draw(chance: &Chance) -> Self {
        Self {
            period_ms: *chance.pick(&[10_000, 30_000, 3_600_000]),
            are_shortened: chance.percent(30),
            clock_error_ms: *chance.pick(&[0, 0, 0, wall::ERROR_MS, wall::YEARS_MS]),
        }
    }
}

/// Works until this is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, histories: Histories) {
    tokio::join!(operate(&cluster, histories), replay_all(&cluster), clone_all(&cluster));
}

async fn operate(cluster: &Cluster, histories: Histories) {
    let (chance, trace) = (Chance::new(cluster.context.seed, "historian"), &cluster.context.trace);
    loop {
        sleep(chance.millis(500..15_000)).await;
        if histories.clock_error_ms != 0 {
            let small = chance.within(0..wall::ERROR_MS.unsigned_abs()).cast_signed();
            wall::set(*chance.pick(&[0, small, -small, -wall::ERROR_MS, histories.clock_error_ms]));
            trace.sometimes("the clock was set wrong");
        }
        let volumes = Vec::from_iter(cluster.volumes().await.into_values());
        if !histories.are_shortened || volumes.is_empty() {
            continue;
        }
        let volume = chance.pick(&volumes);
        let points = Vec::from_iter(volume.points().map(|it| it.id).chain([SnapshotId(0)]));
        let point = *chance.pick(&points);
        let command = match chance.within(0..10) {
            0 => set_history(volume, 0),
            1 => Command::ShortenHistory(volume.id, Shortening::WholeLog),
            2 => Command::ShortenHistory(volume.id, Shortening::PointsFrom(point)),
            3 | 4 => Command::ShortenHistory(volume.id, Shortening::LogBefore(point)),
            5 | 6 => {
                let min = VolumeSetting::HistoryMinMs(histories.period_ms.min(60_000) / 2);
                Command::ChangeVolume { volume: volume.id, settings: vec![min] }
            }
            _ => set_history(volume, histories.period_ms),
        };
        let is_shortening = matches!(command, Command::ShortenHistory(..));
        // It may be gone, or being rewound.
        let Ok(outcome) = cluster.execute(command).await else { continue };
        trace.sometimes("a history was changed or shortened");
        if let Outcome::Volume(after) = outcome
            && is_shortening
            && histories.clock_error_ms == 0
        {
            check_minimum(cluster, volume, &after);
        }
    }
}

/// A shortening takes none of the seconds that are younger than the minimum, by the true time.
fn check_minimum(cluster: &Cluster, before: &Volume, after: &Volume) {
    let Some(min_ms) = before.history.as_ref().and_then(|it| it.min_ms) else { return };
    let (now, trace) = (wall::last_past_second(false), &cluster.context.trace);
    let covers =
        |volume: &Volume, second| volume.covered(now).iter().any(|it| it.contains(&second));
    let mut seconds = now + 1 - min_ms / 1000..=now;
    match seconds.find(|it| covers(before, *it) && !covers(after, *it)) {
        Some(lost) => {
            trace.violation(format!("{}: second {lost} is within the minimum", after.name))
        }
        None => trace.sometimes("a minimum held in a shortening"),
    }
}

fn set_history(volume: &Volume, period_ms: u64) -> Command {
    Command::ChangeVolume { volume: volume.id, settings: vec![VolumeSetting::HistoryMs(period_ms)] }
}

/// The peer that replays logs.
async fn replay_all(cluster: &Cluster) {
    let (context, chance) = (&cluster.context, Chance::new(cluster.context.seed, "replays"));
    loop {
        sleep(chance.millis(20..300)).await;
        for volume in cluster.volumes().await.into_values() {
            let Some(order) = volume.replay() else { continue };
            let peer = cluster.maintainer(1);
            let work = async {
                let _followed = peer.services.view.follow(volume.id).await.ok()?;
                replay(&peer.services, &volume, &peer.options).await.ok()
            };
            let patience = *chance.pick(&[200, 3000, 100_000]);
            let why = match timeout(chance.millis(10..patience), work).await {
                Ok(Some(Some(why))) => why,
                Ok(Some(None)) => {
                    context.trace.sometimes("a log was replayed");
                    continue;
                }
                _ => {
                    context.trace.sometimes("a replay was interrupted");
                    continue;
                }
            };
            let source = cluster.volumes().await.into_values().find(|it| it.id == order.source);
            if source.is_some() && !context.swarm.full {
                context.trace.violation(format!("{} cannot be replayed: {why}", volume.name));
            }
        }
    }
}

/// A second that the history covers, up to `last`, with what the volume may have been then.
fn draw(
    cluster: &Cluster,
    (tracked, volume): (&Tracked, &Volume),
    last: u64,
    chance: &Chance,
) -> Option<(u64, Snapshot)> {
    let Histories { are_shortened, clock_error_ms, .. } = cluster.context.swarm.histories?;
    // A point without its log stands for the second in which it was taken.
    let slack = u64::from(are_shortened);
    let covered = volume.covered((wall::last_past_second(clock_error_ms != 0) - slack).min(last));
    let seconds = Vec::from_iter(covered.into_iter().flatten());
    let second = *(!seconds.is_empty()).then(|| chance.pick(&seconds))?;
    let mut times = wall::beginning_of(second, tracked.history.restore_count());
    times.end += Duration::from_secs(slack);
    Some((second, tracked.history.between(format!("{CLONE}{second}"), &times)))
}

async fn clone_all(cluster: &Cluster) {
    let chance = Chance::new(cluster.context.seed, "clones from history");
    loop {
        sleep(chance.millis(100..2000)).await;
        let tracked = chance.pick(&cluster.tracked()).clone();
        let Some(volume) = cluster.present(&tracked).await else { continue };
        if chance.percent(20) {
            let name = format!("{}{}", Point::POINT, cluster.context.trace.now_ms());
            let task = Task::Snapshot { name, created_ms: 0 };
            // It may be closed.
            let _ = cluster.execute(Command::AskWriters { volumes: vec![volume.id], task }).await;
        }
        // A client that cannot reach the peers waits for ever.
        let _ = timeout(chance.millis(1000..40_000), check_clone(cluster, &tracked, &chance)).await;
        delete_clones(cluster).await;
    }
}

pub(crate) fn clone_as_of(volume: &Volume, second: u64, name: &str) -> Command {
    Command::Provision(Box::new(Provision {
        name: name.to_owned(),
        size: 0,
        spec: None,
        source: Some((volume.id, SnapshotId(0))),
        settings: vec![VolumeSetting::HistoryMs(0)],
        tenancy: None,
        key: None,
        as_of: Some(second),
    }))
}

/// A wrong content is a violation at once. An error says why there was nothing to check.
async fn check_clone(cluster: &Cluster, tracked: &Tracked, chance: &Chance) -> Result<(), String> {
    let trace = &cluster.context.trace;
    let Some(volume) = cluster.present(tracked).await else { return Ok(()) };
    let last = volume.last_point().map_or(0, |it| it.clock().second);
    let Some((second, expected)) = draw(cluster, (tracked, &volume), last, chance)
        .filter(|(second, _)| volume.span_at(*second).is_some_and(|it| it.log != SpanLog::Open))
    else {
        return Ok(());
    };
    let client = cluster.maintainer(tracked.host + 1);
    let past = if chance.percent(50) {
        open_second(&client.services, &volume, second, &client.options).await
    } else {
        let name = format!("{}-{}", expected.name, trace.now_ms());
        if !make_clone(cluster, &volume, second, &name).await? {
            return Ok(());
        }
        client.open(&name).await
    };
    let is_covered = |now: &Volume| now.span_at(second).is_some();
    if past.is_err() && cluster.present(tracked).await.is_some_and(|it| !is_covered(&it)) {
        // The second has expired before it was held.
        return Ok(());
    }
    let past = past.map_err(|it| chain(&it))?;
    // Its log must stay, although it may expire or give way meanwhile.
    if chance.percent(30) {
        sleep(chance.millis(0..20_000)).await;
    }
    let checked = match read_whole(&past, tracked.history.sectors()).await {
        Ok(found) => expected.check(found),
        Err(Failure::Wrong(what)) => Err(what),
        Err(Failure::Error(error)) => return Err(chain(&error)),
    };
    match (checked, past.taken_ms()) {
        (Ok(()), None) => trace.sometimes("a clone from a history had the right content"),
        (Ok(()), Some(_)) => trace.sometimes("a second of a history had the right content"),
        (Err(what), _) => trace.violation(format!("{}: a clone: {what}", tracked.name)),
    }
    past.close().await.map_err(|it| chain(&it))
}

/// Like any new volume, a clone is refused if peers have left that the layout of its source needs. Then it returns `false`.
async fn make_clone(
    cluster: &Cluster,
    volume: &Volume,
    second: u64,
    name: &str,
) -> Result<bool, String> {
    if let Err(error) = cluster.execute(clone_as_of(volume, second, name)).await {
        let ring = cluster.present_ring().await.ok_or("there is no ring")?;
        return match (error, ring.check_classes(&volume.classes, volume.copies(&ring), None)) {
            (Error::Refused(refusal), Err(shortage)) if refusal == shortage => Ok(false),
            (error, _) => Err(chain(&error)),
        };
    }
    while cluster.volumes().await.get(name).is_some_and(|it| it.replay().is_some()) {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(true)
}

async fn delete_clones(cluster: &Cluster) {
    for clone in cluster.volumes().await.into_values().filter(|it| it.name.starts_with(CLONE)) {
        // A client that was killed may still have it. Then the next attempt deletes it.
        let _ = cluster.execute(Command::DeleteVolume { volume: clone.id, force: true }).await;
    }
}

/// Rewinds a volume and waits for the result. `Ok(false)` if that is not known to be a success.
async fn rewind_to(
    cluster: &Cluster,
    client: &Client,
    (tracked, volume): (&Tracked, &Volume),
    second: u64,
) -> Result<bool, OpenError> {
    client.wait_for_cluster().await?;
    let target = [(volume.id, Past::Second(second))];
    let request = rewind(&client.services, &target, &client.options).await?;
    while let Some(now) = cluster.present(tracked).await {
        if now.replay().is_none() {
            return Ok(now.answers.iter().any(|it| it.id == request && it.error.is_none()));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(false)
}

impl User {
    /// Rewinds the volume, if its history covers any second.
    pub(crate) async fn rewind(&self, client: &Client) {
        let (cluster, history) = (&self.cluster, &self.volume.history);
        let Some(present) = cluster.present(&self.volume).await else { return };
        let volume = (&self.volume, &present);
        let Some((second, state)) = draw(cluster, volume, u64::MAX, &self.chance) else { return };
        let roof = *self.chance.pick(&[300, 3000, 60_000, 60_000]);
        history.restoring(&state);
        match timeout(self.chance.millis(10..roof), rewind_to(cluster, client, volume, second))
            .await
        {
            Ok(Ok(true)) => {
                history.restored();
                cluster.context.trace.sometimes("a volume was rewound");
            }
            Ok(Err(error)) if !restores::is_open(&error) => history.not_restored(),
            _ => cluster.context.trace.sometimes("a client died while it rewound"),
        }
    }
}

/// Checks clones and rewinds without faults. Afterwards no replay and no clone is left.
pub(crate) async fn settle(cluster: &Arc<Cluster>) -> Result<(), String> {
    let (context, chance) = (&cluster.context, Chance::new(cluster.context.seed, "last history"));
    if context.swarm.histories.is_none() {
        return Ok(());
    }
    wall::set(0);
    let checks = async {
        sleep(SETTLING_TIME / 8).await;
        for tracked in cluster.tracked() {
            for _ in 0..3 {
                let checked = check_clone(cluster, &tracked, &chance).await;
                checked.or_else(|why| match is_excused(cluster, &tracked) {
                    true => Ok(()),
                    false => Err(format!("{} cannot be cloned: {why}", tracked.name)),
                })?;
            }
        }
        sleep(SETTLING_TIME).await;
        while cluster.volumes().await.values().any(|it| it.replay().is_some()) {
            sleep(Duration::from_millis(100)).await;
        }
        delete_clones(cluster).await;
        for tracked in cluster.tracked() {
            check_undo(cluster, &tracked, &chance).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        checked = timeout(LIMIT * 4, checks) => checked.unwrap_or_else(|_| Err("a replay does not end".to_owned())),
        () = replay_all(cluster) => Ok(()),
    }
}

/// Whether a clone may fail although there are no faults any more.
fn is_excused(cluster: &Cluster, tracked: &Tracked) -> bool {
    cluster.context.swarm.full || tracked.history.may_be_gone()
}

/// Rewinds a volume, and then to the time before that. Half of the volumes end without a history.
async fn check_undo(
    cluster: &Arc<Cluster>,
    tracked: &Tracked,
    chance: &Chance,
) -> Result<(), String> {
    let Tracked { name, history, host, .. } = tracked;
    if cluster.present(tracked).await.is_none() {
        return Ok(());
    }
    check::check_volume(cluster, tracked).await?;
    sleep(Duration::from_secs(4)).await;
    let Some(volume) = cluster.present(tracked).await else { return Ok(()) };
    let drawn = draw(cluster, (tracked, &volume), u64::MAX, chance);
    if let Some(earlier) = drawn.filter(|_| !cluster.context.swarm.full) {
        let now = tokio::time::Instant::now();
        let present = history.between("the content before the rewind".to_owned(), &(now..now));
        let mut next = Some(earlier);
        for state in [Some(present), None] {
            let Some((second, expected)) = next else { break };
            history.restoring(&expected);
            match rewind_to(cluster, &cluster.client(*host), (tracked, &volume), second).await {
                Ok(true) => history.restored(),
                Ok(false) => return Err(format!("{name}: the replay of a rewind has failed")),
                Err(error) => return Err(format!("{name} cannot be rewound: {}", chain(&error))),
            }
            let rewound = cluster.present(tracked).await;
            let until = rewound.and_then(|it| it.points().rev().find_map(|it| it.point()?.until));
            check::check_volume(cluster, tracked).await?;
            next = until.zip(state);
        }
        cluster.context.trace.sometimes("a rewind was undone");
    }
    if chance.percent(50) {
        cluster.execute(set_history(&volume, 0)).await.map_err(|it| chain(&it))?;
    }
    Ok(())
}
