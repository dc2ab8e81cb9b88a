//! Imports an image at an address. The peers read it, and the volume can be used meanwhile.

use std::path::Path;

use torus_backup::BackupRequest;

use super::kind::Kind;
use super::size_of;
use crate::Failure;
use crate::checks;
use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::size::Bytes;
use crate::transfer::Format;
use crate::transfer::import::Import;
use crate::volume_key;
use crate::volumes::layers::block_spec;
use crate::volumes::operations::warn_of_named;

/// The argument as an address, unless it names a file.
pub fn address(file: &Path) -> Option<&str> {
    file.to_str().filter(|text| text.contains("://") && !file.exists())
}

/// Returns the size of the new volume.
pub async fn run(
    cluster: &Cluster,
    url: &str,
    arguments: &Import,
    observer: &dyn Observer,
) -> Result<u64, Failure> {
    let Import { name, layers, format, fill, .. } = arguments;
    if layers.encrypt || arguments.force || *format == Some(Format::Stream) {
        return Err(Failure::usage(
            "--encrypt, --force and streams need a file or a pipe; download it with curl or nbdcopy",
        ));
    }
    if arguments.length.is_some() {
        return Err(Failure::usage("--length is only for a file or a pipe"));
    }
    volume_key::check_unused()?;
    checks::volume_name(name)?;
    if !arguments.tiers.all().is_empty() {
        return Err(Failure::usage("a live import gets the default classes and code")
            .with_hint("change them with 'torusctl volume set' once it has begun"));
    }
    let (spec, compress) = (block_spec(cluster, layers).await?, arguments.compression.wanted());
    if compress == Some(true) {
        // An older daemon would ignore it.
        cluster.require(torus_metadata::FeatureLevel::COMPRESSION).await?;
    }
    let image = cluster.order(BackupRequest::Probe(url.to_owned())).await?;
    match Kind::of_head(&image.first_page).filter(|_| format.is_none()) {
        None => {}
        Some(Kind::Disk(format)) => {
            return Err(Failure::failed(format!(
                "this is a {} image; import it as a file, or, unless it has only the changes to a \
                 parent, serve it with 'qemu-nbd --read-only --persistent -f {} IMAGE' and import \
                 that",
                format.name, format.driver
            )));
        }
        Some(Kind::NoDisk(found)) => return Err(Failure::failed(format!("this is {found}"))),
        Some(_) => {
            return Err(Failure::failed(
                "this is not a raw image; download it and import the file, or add --format raw",
            ));
        }
    }
    let size = size_of(Some(image.bytes), arguments.size).map_err(Failure::usage)?;
    let size = arguments.checked_size(size.unwrap_or(Bytes(image.bytes)))?;
    observer.found_size(size);
    let order = BackupRequest::Import {
        url: url.to_owned(),
        name: name.clone(),
        size,
        spec,
        rate: fill.rate.unwrap_or(0),
        compress,
    };
    let jobs = cluster.order(order).await?.jobs;
    warn_of_named(cluster, name, observer).await;
    cluster.await_fills(&jobs, fill.wait, observer).await?;
    Ok(size)
}
