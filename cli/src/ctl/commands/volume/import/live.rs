//! Imports an image at an address. The peers read it, and the volume can be used meanwhile.

use std::path::Path;

use serde_json::json;
use torus_backup::Order;
use torus_client::Failure;
use torus_client::checks;
use torus_client::cluster::Cluster;
use torus_client::size::Bytes;
use torus_client::volume_key;
use torus_client::volumes::layers::block_spec;

use super::kind::Kind;
use super::size_of;
use crate::ctl::arguments::{Format, Import};
use crate::ctl::progress::Progress;
use crate::report::Report;

/// The argument as an address, unless it names a file.
pub(super) fn address(file: &Path) -> Option<&str> {
    file.to_str().filter(|text| text.contains("://") && !file.exists())
}

pub(super) async fn run(
    cluster: &Cluster,
    url: &str,
    arguments: &Import,
) -> Result<Report, Failure> {
    let Import { name, layers, format, fill, .. } = arguments;
    if layers.encrypt || arguments.force || *format == Some(Format::Stream) {
        return Err(Failure::usage(
            "--encrypt, --force and streams need a file or a pipe; download it with curl or nbdcopy",
        ));
    }
    volume_key::check_unused()?;
    checks::volume_name(name)?;
    let spec = block_spec(cluster, layers).await?;
    let image = cluster.order(Order::Probe(url.to_owned())).await?;
    match Kind::of_head(&image.first_page).filter(|_| format.is_none()) {
        None => {}
        Some(Kind::Disk(format)) => {
            return Err(Failure::failed(format!(
                "this is a {} image; serve it with 'qemu-nbd --read-only --persistent -f {} IMAGE' and import that, or import it as a file",
                format.name, format.driver
            )));
        }
        Some(_) => {
            return Err(Failure::failed(
                "this is no raw image; download it and import the file, or add --format raw",
            ));
        }
    }
    let size = size_of(Some(image.bytes), arguments.size).map_err(Failure::usage)?;
    let size = checks::volume(name, size.unwrap_or(Bytes(image.bytes)))?;
    let order = Order::Import {
        url: url.to_owned(),
        name: name.clone(),
        size,
        spec,
        rate: fill.rate.unwrap_or(0),
    };
    cluster.await_fills(&cluster.order(order).await?.jobs, fill.wait, &Progress::idle()).await?;
    let mut text = format!("Volume {name} of {} can be used.\n", Bytes(size));
    if !fill.wait {
        text += &format!(
            "The peers copy the image in the background. It must stay unchanged until 'torusctl backup wait {name}' returns.\n"
        );
    }
    Ok(Report::new(text, json!({ "volume": name, "size": size, "filled": fill.wait })))
}
