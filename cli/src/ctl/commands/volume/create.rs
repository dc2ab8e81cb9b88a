//! `torusctl volume create` and `clone`.

use torus_client::backups::schedules::{self, NewSchedule, Proposal};
use torus_client::backups::stores;
use torus_client::cluster::Cluster;
use torus_client::name::Source;
use torus_client::size::Bytes;
use torus_client::text::count;
use torus_client::volumes::creation::{self, NewVolume};
use torus_client::{Code, Failure, checks, records};
use torus_metadata::Volume;

use crate::ctl::arguments::{CreateVolume, Start};
use crate::ctl::progress::Progress;
use crate::report::Report;

pub(super) async fn empty(cluster: &Cluster, arguments: &CreateVolume) -> Result<Report, Failure> {
    let CreateVolume { name, size, layers, start } = arguments;
    let new = NewVolume {
        name: name.clone(),
        size: checks::volume(name, *size)?,
        settings: start.settings.all(),
    };
    let (size, proposal) = (new.size, proposal(cluster, start).await?);
    let volume = match obtain(cluster, name, start, creation::create(cluster, new, layers)).await? {
        Obtained::New(volume) => volume,
        Obtained::Existing(volume) if layers.encrypt && volume.key.is_none() => {
            return Err(Failure::new(
                Code::AlreadyExists,
                format!("volume {name} exists, and is not encrypted"),
            ));
        }
        Obtained::Existing(volume) => {
            let warning = (volume.size < size).then(|| {
                format!("it has only {}; 'torusctl volume resize' grows it.", Bytes(volume.size))
            });
            return Ok(existing(cluster, &volume, &proposal).await?.with_warning(warning));
        }
    };
    schedule(cluster, &volume, &proposal).await?;
    let text = format!("Created volume {name} of {}.\n", Bytes(volume.size));
    let warning =
        if layers.replication.is_some() { too_few_peers(cluster, &volume).await } else { None };
    Ok(Report::new(text, records::volume(&volume, &[])).with_changed(true).with_warning(warning).with_next_step(format!(
        "'torusblk nbdserve {name}' serves it to NBD clients, 'sudo torusblk attach {name}' makes it a \
         disk of this host."
)))
}

/// The volume exists, so a failure to read the ring is no failure of the command.
async fn too_few_peers(cluster: &Cluster, volume: &Volume) -> Option<String> {
    let ring = cluster.ring().await.ok()?;
    let (copies, peers) = (volume.copies(&ring), ring.members.len());
    (copies as usize > peers).then(|| format!("the cluster has only {} for its {}; add peers, or lower that with 'torusctl volume set {} --replication'.", count(peers, "peer"), count(copies, "copy"), volume.name))
}

pub(super) async fn clone(
    cluster: &Cluster,
    source: &Source,
    name: &str,
    start: &Start,
) -> Result<Report, Failure> {
    let new = NewVolume { name: name.to_owned(), size: 0, settings: start.settings.all() };
    let proposal = proposal(cluster, start).await?;
    let clone = match obtain(
        cluster,
        name,
        start,
        creation::clone(cluster, new, source, &Progress::idle()),
    )
    .await?
    {
        Obtained::New(clone) => clone,
        Obtained::Existing(volume) => return existing(cluster, &volume, &proposal).await,
    };
    schedule(cluster, &clone, &proposal).await?;
    let what = if matches!(source, Source::Volume(_)) { "volume" } else { "snapshot" };
    let text = format!(
        "Created volume {name} of {} as a clone of {source}.\n\
         It shares data with that {what}; 'torusctl volume flatten {name}' copies the data, so \
         that the {what} can be deleted.\n",
        Bytes(clone.size),
    );
    Ok(Report::new(text, records::volume(&clone, &cluster.volumes().await?)).with_changed(true))
}

enum Obtained {
    New(Volume),
    Existing(Volume),
}

async fn obtain(
    cluster: &Cluster,
    name: &str,
    start: &Start,
    creation: impl Future<Output = Result<Volume, Failure>>,
) -> Result<Obtained, Failure> {
    match creation.await {
        // The source of a clone may be gone by now, and the volume itself may use up a quota.
        Err(failure)
            if start.existing.if_not_exists
                && matches!(
                    failure.code(),
                    Code::AlreadyExists | Code::NotFound | Code::QuotaExceeded
                ) =>
        {
            cluster.volume(name).await.map(Obtained::Existing).or(Err(failure))
        }
        created => created.map(Obtained::New),
    }
}

/// The first run may have ended before it has set the schedules.
async fn existing(
    cluster: &Cluster,
    volume: &Volume,
    proposal: &Proposal,
) -> Result<Report, Failure> {
    let has_changed = *proposal != Proposal::default() && {
        let before = schedules::count_own(cluster, volume.id).await?;
        schedule(cluster, volume, proposal).await?;
        schedules::count_own(cluster, volume.id).await? > before
    };
    let effect = if has_changed { "and now has its schedules" } else { "so nothing was changed" };
    let text = format!("Volume {} exists already, {effect}.\n", volume.name);
    Ok(Report::new(text, records::volume(volume, &cluster.volumes().await?))
        .with_changed(has_changed))
}

/// Fails before anything is created if the schedules cannot be set.
async fn proposal(
    cluster: &Cluster,
    Start { schedules: given, store, .. }: &Start,
) -> Result<Proposal, Failure> {
    given.check()?;
    let [snapshots, backups] =
        [&given.snapshots, &given.backups].map(|it| it.as_ref().and_then(NewSchedule::proposed));
    let store = match store.is_some() || given.backups.iter().any(|it| it.own().is_some()) {
        true => Some(cluster.store_name(store.as_ref()).await?),
        false => None,
    };
    if let Some(name) = &store
        && stores::settings(cluster, name).await?.is_read_only
    {
        return Err(Failure::usage(format!(
            "store {name} is read-only; name another with --store"
        )));
    }
    let proposal =
        Proposal { snapshots, backups, store, day_start: given.time.start(cluster).await? };
    schedules::propose(cluster, None, &proposal).await.map(|()| proposal)
}

async fn schedule(cluster: &Cluster, volume: &Volume, proposal: &Proposal) -> Result<(), Failure> {
    schedules::propose(cluster, Some(volume.id), proposal).await.map_err(|failure| {
        failure
            .context(format!("volume {} exists, but lacks its schedules", volume.name))
            .with_hint("repeat the command with --if-not-exists")
    })
}
