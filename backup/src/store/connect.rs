//! The kinds of stores, by their addresses.

use object_store::path::Path;

use super::backend::{Backend, plain_url};
use super::folder::Folder;
use super::s3::S3;
use super::sftp::Sftp;
use crate::error::Result;
use crate::world::simulated;
use crate::{Error, Secret, StoreSettings};

pub(super) async fn connect(settings: &StoreSettings, secret: &Secret) -> Result<Box<dyn Backend>> {
    if let Some(world) = simulated() {
        return Ok(world.connect(&settings.url));
    }
    let invalid = || Error::Invalid {
        what: "the address",
        why: "write s3://BUCKET/PATH, file:///PATH or ssh://USER@HOST/PATH, without a password",
    };
    let url = plain_url(&settings.url).ok_or_else(invalid)?;
    if settings.as_of_ms.is_some() && !(settings.is_s3() && settings.is_read_only) {
        return Err(Error::Invalid {
            what: "the time",
            why: "only a store in S3 has earlier states, and those can only be read",
        });
    }
    let path = Path::from_url_path(url.path()).map_err(|_| invalid())?;
    let connected = match (url.scheme(), url.host_str(), &secret.s3, &secret.ssh) {
        ("file", None, None, None) => {
            Folder::open(format!("/{path}").into()).await.map(|it| Box::new(it) as _)
        }
        ("s3", Some(bucket), Some(keys), None) if url.port().is_none() => {
            S3::open(bucket, path, settings, keys).map(|it| Box::new(it) as _)
        }
        ("ssh", Some(_), None, Some(keys)) => {
            Sftp::connect(&url, path.as_ref(), keys).await.map(|it| Box::new(it) as _)
        }
        _ => return Err(invalid()),
    };
    connected.map_err(|source| Error::Store { verb: "open", url: settings.url.clone(), source })
}
