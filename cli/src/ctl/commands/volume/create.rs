//! `torusctl volume create` and `clone`.

use torus_client::backups::schedules::NewSchedules;
use torus_client::cluster::Cluster;
use torus_client::name::Source;
use torus_client::size::Bytes;
use torus_client::volumes::creation::NewVolume;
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
    let Warned { value, warnings } = create(cluster, new, Origin::Empty(layers), start).await?;
    if !value.is_new {
        return Ok(existing(cluster, &value).await?.with_warnings(warnings));
    }
    let text = format!("Created volume {name} of {}.\n", Bytes(value.volume.size));
    let next = format!(
        "'torusblk nbdserve {name}' serves it to NBD clients, 'sudo torusblk attach {name}' makes it a \
         disk of this host."
    );
    let report = Report::new(text, records::volume(&value.volume, &[]));
    Ok(report.with_changed(true).with_warnings(warnings).with_next_step(next))
}

pub(super) async fn clone(cluster: &Cluster, arguments: &CloneVolume) -> Result<Report, Failure> {
    let CloneVolume { source, name, size, rounding, replication: Replication(copies), start } =
        arguments;
    let size = size.map_or(Ok(0), |size| checks::rounded_size(size, *rounding))?;
    let settings = start.settings.all().into_iter().chain(copies.clone()).collect();
    let new = NewVolume { name: name.clone(), size, settings };
    let Warned { value, warnings } = create(cluster, new, Origin::Clone(source), start).await?;
    if !value.is_new {
        return Ok(existing(cluster, &value).await?.with_warnings(warnings));
    }
    let what = if matches!(source, Source::Volume(_)) { "volume" } else { "snapshot" };
    let text = format!(
        "Created volume {name} of {} as a clone of {source}.\n\
         It shares data with that {what}; 'torusctl volume flatten {name}' copies the data, so \
         that the {what} can be deleted.\n",
        Bytes(value.volume.size),
    );
    let report = Report::new(text, records::volume(&value.volume, &cluster.volumes().await?));
    Ok(report.with_changed(true).with_warnings(warnings))
}

async fn create(
    cluster: &Cluster,
    new: NewVolume,
    origin: Origin<'_>,
    Start { schedules: given, store, existing, .. }: &Start,
) -> Result<Warned<Created>, Failure> {
    // Before the time of day, which asks the cluster.
    given.check()?;
    let schedules = NewSchedules {
        snapshots: given.snapshots.clone(),
        backups: given.backups.clone(),
        store: store.clone(),
        day_start: given.time.start(cluster).await?,
    };
    let creation = Creation { new, origin, schedules, may_exist: existing.if_not_exists };
    operations::create(cluster, creation, &Progress::idle()).await
}

async fn existing(cluster: &Cluster, found: &Created) -> Result<Report, Failure> {
    let Created { volume, has_changed, .. } = found;
    let effect = if *has_changed { "and now has its schedules" } else { "so nothing was changed" };
    let text = format!("Volume {} exists already, {effect}.\n", volume.name);
    Ok(Report::new(text, records::volume(volume, &cluster.volumes().await?))
        .with_changed(*has_changed))
}
