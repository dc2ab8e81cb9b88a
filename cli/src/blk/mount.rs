//! `torusblk mount` and `unmount`: the file system of a volume in a folder of this host.
//!
//! A volume gets the service `torusblk@VOLUME` and a line in `/etc/fstab`, so that it is mounted at every boot. A snapshot is
//! mounted read-only, and only until the next one.

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::name::Source;
use torus_client::volumes::snapshots::second_of;
use torus_client::{Code, Failure};
use torus_frontend::attach::detach;
use torus_frontend::attach::list::{Attached, attached};
use torus_host::{files, mounts};
use torus_metadata::{Queries, Volume};

use super::{format, service};
use crate::system::{self, cannot, fstab, resolve, run, signatures};

/// The boot does not wait for the cluster, and systemd mounts the volume whenever that answers (systemd.mount(5)).
const OPTIONS: &str = "_netdev,nofail,x-systemd.device-timeout=infinity,discard,noatime";

/// Has a note with the folder of each snapshot for which that was created.
const NEW_FOLDERS: &str = "/run/torusblk-folders";

/// Returns what it has done. Can be interrupted and repeated.
pub(super) async fn mount(
    cluster: &Cluster,
    source: &Source,
    folder: &Path,
) -> Result<String, Failure> {
    let folder = &resolve(folder)?;
    if !system::has_nbd_driver() {
        return Err(Failure::failed("this kernel lacks the module nbd")
            .with_hint("install the package with the further modules of your kernel"));
    }
    match source {
        Source::Volume(name) => mount_volume(cluster, name, folder).await,
        Source::Snapshot(name) => {
            // This says more about a wrong time than the process that attaches it.
            let volume = cluster.volume(&name.volume).await?;
            let warnings = match volume.snapshots.iter().any(|it| it.name == name.snapshot) {
                true => Vec::new(),
                false => second_of(&volume, name)?.warnings,
            };
            let text = mount_snapshot(&source.to_string(), folder).await?;
            Ok(warnings.iter().fold(text, |text, it| format!("{text}Warning: {}\n", it.sentence())))
        }
    }
}

async fn mount_volume(cluster: &Cluster, name: &str, folder: &Path) -> Result<String, Failure> {
    service::check_installed()?;
    fstab::check_writable()?;
    let name = &cluster.volume(name).await?.name;
    let (service, daemons) = (service::of(name), daemons(cluster).await?);
    let is_listed = is_listed(&fstab::read()?, name, folder)?;
    let device = Path::new(fstab::VOLUMES).join(name);
    let is_mounted = find(name)?.is_some_and(|it| it.mounts.iter().any(|it| folder == it));
    let mut text = String::new();
    if !is_mounted {
        check_empty(folder)?;
        // Only a volume that was just opened shows whether it has data. Another one may also have had this name.
        if service.is_active()? {
            detach(name, false).await?;
            service.stop()?;
        }
    }
    let before = cluster.volume(name).await?;
    if !service.is_active()? {
        service::check_key(&before)?;
        check_free(&before, find(name)?.as_ref())?;
        // It would go on trying.
        service.start().or_else(|failure| service.stop().and(Err(failure)))?;
    }
    let mounting = async {
        let kind = match file_system(&device)? {
            Some(kind) => kind,
            None => {
                format::if_blank(cluster, &before, &device).await?;
                text = format!("Formatted the new volume {name} with ext4.\n");
                "ext4".to_owned()
            }
        };
        // systemd mounts it by itself if it is listed.
        if !fstab::is_mounted(folder)? {
            fs::create_dir_all(folder).map_err(cannot("create", folder))?;
            set_immutable(folder, true);
            mount_at(&device, folder, "discard,noatime")
                .inspect_err(|_| set_immutable(folder, false))?;
        }
        Ok::<_, Failure>(kind)
    };
    let mounted = mounting.await;
    if mounted.is_err() && !is_mounted {
        service.stop()?;
    }
    let (kind, point) = (mounted?, fstab::field(&folder.to_string_lossy()));
    service.set_drop_in(&service::drop_in(&daemons))?;
    if !is_listed {
        fstab::add(&format!("{} {point} {kind} {OPTIONS} 0 0", device.display()))?;
    }
    service.enable()?;
    Ok(format!("{text}Volume {name} is mounted on {}, now and at every boot.\n", folder.display()))
}

/// At boot, programs may start before the volume is mounted. Their writes to the bare folder must fail, or the mount would hide
/// them. Not every file system has this attribute (chattr(1)).
fn set_immutable(folder: &Path, is_immutable: bool) {
    let _ = system::output("chattr", [Path::new(if is_immutable { "+i" } else { "-i" }), folder]);
}

/// Those that were named, and the voters.
async fn daemons(cluster: &Cluster) -> Result<Vec<Address>, Failure> {
    let members = cluster.query(Queries::group).await?.members;
    let voters = members.iter().filter(|it| it.votes).filter_map(|it| it.address.parse().ok());
    let others = voters.filter(|it| !cluster.addresses.contains(it));
    Ok(cluster.addresses.iter().cloned().chain(others).collect())
}

async fn mount_snapshot(name: &str, folder: &Path) -> Result<String, Failure> {
    let text =
        format!("{name} is mounted read-only on {}, until the next boot.\n", folder.display());
    if let Some(disk) = find(name)? {
        return match disk.mounts.iter().any(|it| folder == it) {
            true => Ok(text),
            false => Err(attached_already(&disk)),
        };
    }
    check_empty(folder)?;
    let device = attach_with_scratch(name)?;
    let mounted = file_system(&device).and_then(|kind| {
        let lack = || Failure::new(Code::WrongState, format!("{name} has no file system"));
        // XFS refuses the UUID of a file system that is mounted.
        let options = if kind.ok_or_else(lack)? == "xfs" { "ro,nouuid" } else { "ro" };
        create_folder(name, folder)?;
        mount_at(&device, folder, options)
    });
    if mounted.is_err() {
        detach(&device.to_string_lossy(), false).await?;
        remove_folder(name)?;
    }
    mounted.map(|()| text)
}

fn create_folder(snapshot: &str, folder: &Path) -> Result<(), Failure> {
    if folder.exists() {
        return Ok(());
    }
    let note = note_of(snapshot);
    files::write(&note, folder.as_os_str().as_bytes()).map_err(cannot("write", &note))?;
    fs::create_dir_all(folder).map_err(cannot("create", folder))
}

/// Undoes [`create_folder`], unless the folder is used for something else by now.
fn remove_folder(snapshot: &str) -> Result<(), Failure> {
    let note = note_of(snapshot);
    let _ = fs::read(&note).and_then(|folder| fs::remove_dir(OsStr::from_bytes(&folder)));
    system::delete(&note)
}

/// A time can have slashes.
fn note_of(snapshot: &str) -> PathBuf {
    Path::new(NEW_FOLDERS).join(snapshot.replace('/', "-"))
}

/// A file system that was in use has to replay its log. The process that serves the device outlives this one.
fn attach_with_scratch(name: &str) -> Result<PathBuf, Failure> {
    let mut attach = Command::new(env::current_exe()?);
    let attached = attach.args(["attach", "--scratch", "--", name]).output()?;
    match attached.status.success() {
        true => Ok(String::from_utf8(attached.stdout)?.trim_end().into()),
        false => {
            let error = String::from_utf8_lossy(&attached.stderr);
            Err(Failure::failed(error.trim().trim_start_matches("error: ").to_owned()))
        }
    }
}

/// Undoes [`mount`], for the volume or snapshot with this name or folder. It keeps its data.
pub(super) async fn unmount(target: &str) -> Result<String, Failure> {
    let listed = fstab::volumes(&fstab::read()?);
    let disks = attached()?;
    let mounted = disks.iter().flat_map(|it| it.mounts.iter().map(|point| (&it.volume, point)));
    let mut all = Vec::from_iter(mounted.map(|(name, point)| (name.clone(), PathBuf::from(point))));
    all.extend(listed.clone());
    let folder = resolve(Path::new(target)).ok();
    let by_name = all.iter().map(|it| &it.0).chain(disks.iter().map(|it| &it.volume));
    let by_folder = all.iter().filter(|(_, point)| Some(point) == folder.as_ref()).map(|it| &it.0);
    let Some(name) = by_name.filter(|name| *name == target).chain(by_folder).next() else {
        return Err(Failure::new(Code::NotFound, format!("no volume is mounted as {target}"))
            .with_hint("name a volume or a snapshot that 'torusblk list' shows"));
    };
    for point in disks.iter().filter(|it| it.volume == *name).flat_map(|it| it.mounts.iter().rev())
    {
        run("umount", [point]).map_err(|failure| {
            Failure::new(Code::InUse, failure.line().trim_end_matches('.').to_owned())
                .with_hint(format!("leave {point}, and end the programs that use it"))
        })?;
    }
    // This fails if a container still has it mounted. Its service must then go on.
    if find(name)?.is_some() {
        detach(name, false).await?;
    }
    for (_, point) in listed.iter().filter(|it| it.0 == *name) {
        set_immutable(point, false);
        fstab::remove(point)?;
    }
    if let Source::Snapshot(_) = name.parse()? {
        remove_folder(name)?;
        return Ok(format!("{name} is no longer mounted. The mount has changed nothing.\n"));
    }
    if service::check_installed().is_ok() {
        service::of(name).remove()?;
    }
    Ok(format!("{name} is no longer mounted on this host. It keeps its data.\n"))
}

fn find(name: &str) -> Result<Option<Attached>, Failure> {
    Ok(attached()?.into_iter().find(|disk| disk.volume == name))
}

/// Whether `/etc/fstab` has this mount. Fails if it has another for the volume or for the folder.
fn is_listed(table: &[u8], name: &str, folder: &Path) -> Result<bool, Failure> {
    match fstab::volumes(table).into_iter().find(|it| it.0 == name) {
        Some((_, point)) if point == folder => Ok(true),
        Some((_, point)) => {
            Err(Failure::new(Code::InUse, format!("volume {name} belongs on {}", point.display()))
                .with_hint(format!("to move it, run 'sudo torusblk unmount {name}' first")))
        }
        None if mounts::listed_points(table).any(|point| point == folder) => {
            let why = format!("/etc/fstab mounts something else on {}", folder.display());
            Err(Failure::new(Code::InUse, why).with_hint("choose another folder"))
        }
        None => Ok(false),
    }
}

/// A mount would hide what is in the folder.
fn check_empty(folder: &Path) -> Result<(), Failure> {
    let is_empty = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        entries => entries.map_err(cannot("read", folder))?.next().is_none(),
    };
    if is_empty && !fstab::is_mounted(folder)? {
        return Ok(());
    }
    let why =
        format!("{} is in use: it has files, or something is mounted there", folder.display());
    Err(Failure::new(Code::InUse, why).with_hint("choose an empty or a new folder"))
}

/// The service would wait for ever for a volume that another program has open.
fn check_free(volume: &Volume, disk: Option<&Attached>) -> Result<(), Failure> {
    match (disk, volume.user()) {
        // Its process is gone, and the service takes its device over.
        (Some(Attached { process: None, .. }), _) | (None, None) => Ok(()),
        (Some(disk), _) => Err(attached_already(disk)),
        (None, Some(user)) => {
            let name = &volume.name;
            Err(Failure::new(Code::InUse, format!("volume {name} is in use by {user}")).with_hint(
                format!(
                    "only one host at a time can use it: run 'sudo torusblk unmount {name}' there"
                ),
            ))
        }
    }
}

fn attached_already(Attached { volume, device, .. }: &Attached) -> Failure {
    Failure::new(Code::InUse, format!("{volume} is attached as {device} already"))
        .with_hint(format!("run 'sudo torusblk unmount {volume}' first"))
}

/// The type of the file system; `None` if the device has no signature at all.
fn file_system(device: &Path) -> Result<Option<String>, Failure> {
    let mut found = signatures::of(device)?;
    match found.iter().position(|it| it.usage.as_deref() == Some("filesystem")) {
        Some(position) => Ok(Some(found.swap_remove(position).kind)),
        None if found.is_empty() => Ok(None),
        None => {
            let why = format!("the volume has no file system of its own, but {}", found[0]);
            Err(Failure::new(Code::WrongState, why)
                .with_hint("use it as a disk, with 'sudo torusblk attach'"))
        }
    }
}

fn mount_at(device: &Path, folder: &Path, options: &str) -> Result<(), Failure> {
    run("mount", [Path::new("-o"), Path::new(options), device, folder]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_has_one_folder_and_a_folder_one_file_system() {
        let point = r"/srv/my data\1";
        let table = format!("UUID=1 /home ext4\n/dev/torus/data {} ext4\n", fstab::field(point));
        let check = |name, folder| is_listed(table.as_bytes(), name, Path::new(folder)).ok();
        assert_eq!([check("data", point), check("new", "/srv/new")], [Some(true), Some(false)]);
        assert_eq!(
            [check("data", "/srv/new"), check("new", "/home"), check("new", point)],
            [None; 3]
        );
    }
}
