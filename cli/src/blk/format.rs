//! Gives a new volume its file system.
//!
//! An interrupted `mkfs` leaves data without a signature. A note on this host says in which epoch it began, so it is repeated
//! unless another program has opened the volume since.

use std::fs;
use std::path::Path;

use torus_client::cluster::Cluster;
use torus_client::credentials::caller;
use torus_client::volumes::blank::is_blank;
use torus_client::{Code, Failure};
use torus_host::files::write;
use torus_metadata::Volume;

use crate::system::{cannot, delete, run};

const NOTES: &str = "/run/torusblk-formatting";

/// `before` is the volume just before it was attached as `device`.
pub(super) async fn if_blank(
    cluster: &Cluster,
    before: &Volume,
    device: &Path,
) -> Result<(), Failure> {
    let (name, now) = (&before.name, cluster.volume(&before.name).await?);
    if now.id != before.id || now.epoch <= before.epoch || now.lock.is_none() {
        let why = format!("another program has changed volume {name} meanwhile");
        return Err(Failure::new(Code::Conflict, why).with_hint("repeat the command"));
    }
    let note = Path::new(NOTES).join(name);
    let text_of = |volume: &Volume| format!("{} {}", volume.id, volume.epoch.0);
    let was_interrupted = now.has_one_writer_since(before)
        && fs::read_to_string(&note).is_ok_and(|text| text == text_of(before));
    if !was_interrupted && !is_blank(&*cluster.meta(), &now).await? {
        let why = format!("volume {name} has no file system, but may have other data");
        return Err(Failure::new(Code::Unsafe, why).with_hint(format!(
            "to erase that, run 'sudo systemctl start torusblk@{name}' and 'sudo mkfs.ext4 {}', \
             and repeat the command",
            device.display()
        )));
    }
    write(&note, text_of(&now)).map_err(cannot("write", &note))?;
    let (user, group) = caller()?.map_or((0, 0), |it| (it.uid.as_raw(), it.gid.as_raw()));
    let owner = format!("root_owner={user}:{group}");
    run("mkfs.ext4", [Path::new("-qE"), Path::new(&owner), device])?;
    delete(&note)
}
