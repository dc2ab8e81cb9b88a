//! `torusctl volume create` and `clone`.

use std::io::{IsTerminal, stdout};

use torus_client::backups::schedules::NewSchedules;
use torus_client::clock::Second;
use torus_client::cluster::Cluster;
use torus_client::name::Source;
use torus_client::size::Bytes;
use torus_client::volumes::creation::NewVolume;
use torus_client::volumes::history::Ordered;
use torus_client::volumes::operations::{self, Created, Creation, Origin};
use torus_client::volumes::settings::Replication;
use torus_client::volumes::warning::Warned;
use torus_client::{Failure, checks, records};

use crate::ctl::arguments::{CloneVolume, CreateVolume, Start};
use crate::ctl::progress::Progress;
use crate::report::Report;

pub(super) async fn empty(cluster: &Cluster, arguments: &CreateVolume) -> Result<Report, Failure> {
    let CreateVolume { name, size, rounding, layers, start } = arguments;
    let size = checks::rounded_volume(name, *size, *rounding)?;
    let new = NewVolume { name: name.clone(), size, settings: start.settings.all() };
    let Warned { value, mut warnings } = create(cluster, new, Origin::Empty(layers), start).await?;
    if !value.is_new {
        return Ok(existing(cluster, &value).await?.with_warnings(warnings));
    }
    let text = format!("Created volume {name} of {}.\n", Bytes(value.volume.size));
    // Scripts that create many volumes do not pay for this query.
    if stdout().is_terminal() {
        warnings.extend(operations::check_room(cluster, &value.volume).await);
    }
    let next = format!(
        "'sudo torusblk mount {name} FOLDER' mounts it on this host; 'torusblk nbdserve {name}' \
         serves it to virtual machines."
    );
    let report = Report::new(text, records::volume(&value.volume, &[]));
    Ok(report.with_changed(true).with_warnings(warnings).with_next_step(next))
}

pub(super) async fn clone(cluster: &Cluster, arguments: &CloneVolume) -> Result<Report, Failure> {
    let CloneVolume {
        source, name, size, rounding, replication: Replication(copies), start, ..
    } = arguments;
    let size = size.map_or(Ok(0), |size| checks::rounded_size(size, *rounding))?;
    let settings = start.settings.all().into_iter().chain(copies.clone()).collect();
    let new = NewVolume { name: name.clone(), size, settings };
    if let Some(second) = arguments.as_of {
        return clone_as_of(cluster, arguments, new, second).await;
    }
    let Warned { value, warnings } = create(cluster, new, Origin::Clone(source), start).await?;
    if !value.is_new {
        return Ok(existing(cluster, &value).await?.with_warnings(warnings));
    }
    let what = match source {
        Source::Snapshot(name) if Second::in_name(&name.snapshot).is_none() => "snapshot",
        _ => "volume",
    };
    let text = format!(
        "Created volume {name} of {} as a clone of {source}.\n\
         It shares data with that {what}; 'torusctl volume flatten {name}' copies the data, so \
         that the {what} can be deleted.\n",
        Bytes(value.volume.size),
    );
    let report =
        Report::new(text, records::volume(&value.volume, &cluster.family(&value.volume).await?));
    Ok(report.with_changed(true).with_warnings(warnings))
}

/// `like` has the size and the settings of all clones.
async fn clone_as_of(
    cluster: &Cluster,
    CloneVolume { source, name, more, start, .. }: &CloneVolume,
    like: NewVolume,
    second: Second,
) -> Result<Report, Failure> {
    let (Source::Volume(first), (others, [])) = (source, more.as_chunks()) else {
        return Err(Failure::usage(
            "--as-of takes pairs of a volume and a new name, and no snapshots",
        ));
    };
    let mut sources = vec![(cluster.volume(first).await?, name)];
    for [source, name] in others {
        sources.push((cluster.volume(source).await?, name));
    }
    let mut creations = Vec::new();
    for (source, name) in &sources {
        let new = NewVolume { name: (*name).clone(), ..like.clone() };
        creations.push(creation(cluster, new, Origin::AsOf(source, second), start).await?);
    }
    let progress = Progress::idle();
    let Warned { value: created, warnings } =
        operations::clone_as_of(cluster, creations, &progress).await?;
    let (mut text, mut clones) = (String::new(), Vec::new());
    for (Created { volume, is_new, .. }, (source, name)) in created.iter().zip(&sources) {
        let made = Ordered::of_clone(volume).finish(cluster, &progress).await;
        let clone = made.map_err(|it| it.context(&source.name))?;
        text += &match is_new {
            true => format!(
                "Created volume {name} of {} as a clone of {} as of {second}.\n",
                Bytes(clone.size),
                source.name
            ),
            false => format!("Volume {name} exists already, so it was not cloned.\n"),
        };
        clones.push(clone);
    }
    let report = Report::new(text, records::volumes::cloned(&clones, second));
    Ok(report.with_changed(created.iter().any(|it| it.has_changed)).with_warnings(warnings))
}

async fn create(
    cluster: &Cluster,
    new: NewVolume,
    origin: Origin<'_>,
    start: &Start,
) -> Result<Warned<Created>, Failure> {
    operations::create(cluster, creation(cluster, new, origin, start).await?, &Progress::idle())
        .await
}

async fn creation<'a>(
    cluster: &Cluster,
    new: NewVolume,
    origin: Origin<'a>,
    Start { schedules: given, store, existing, .. }: &Start,
) -> Result<Creation<'a>, Failure> {
    // Before the time of day, which asks the cluster.
    given.check()?;
    let schedules = NewSchedules {
        snapshots: given.snapshots.clone(),
        backups: given.backups.clone(),
        store: store.clone(),
        day_start: given.time.start(cluster).await?,
    };
    Ok(Creation { new, origin, schedules, may_exist: existing.if_not_exists })
}

async fn existing(cluster: &Cluster, found: &Created) -> Result<Report, Failure> {
    let Created { volume, has_changed, .. } = found;
    let effect = if *has_changed { "and now has its schedules" } else { "so nothing was changed" };
    let text = format!("Volume {} exists already, {effect}.\n", volume.name);
    Ok(Report::new(text, records::volume(volume, &cluster.family(volume).await?))
        .with_changed(*has_changed))
}
