//! Checks an image and its parents before they are converted. qemu-img reads the missing end of a file as zeros.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Output;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::process::Command;
use torus_client::transfer::import::DiskFormat;

use super::changes::{Dependence, dependence};

/// In these formats, `qemu-img check` does not look whether data lies beyond the end of the file.
const UNCHECKED_ENDS: [&str; 2] = ["vdi", "qcow"];
/// Exit codes of `qemu-img check` for images that can be read: no errors, only unused space that is
/// marked as used, and formats that it cannot check.
const USABLE: [i32; 3] = [0, 3, 63];

/// Why an image was not converted.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConvertError {
    #[error(
        "{} is a {format} image, and importing it needs qemu-img: install it (Debian: apt install \
         qemu-utils), or use --format raw to import the file as it is", .path.display()
    )]
    NotInstalled { path: PathBuf, format: &'static str },
    #[error("{0} is damaged or incomplete: 'qemu-img check {0}' shows the errors", .path.display())]
    Damaged { path: PathBuf },
    #[error("{} is cut off: the image needs {needed} bytes of it, and it has {found}; copy it \
             again", .path.display())]
    CutOff { path: PathBuf, needed: u64, found: u64 },
    #[error("{} has only the changes to another image, which cannot be opened: put {} in its \
             place, with its own parents", .path.display(), .parent.display())]
    NoParent { path: PathBuf, parent: PathBuf },
    #[error("{} {what}", .path.display())]
    Partial { path: PathBuf, what: &'static str },
    #[error("cannot read {}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} is encrypted: decrypt it with 'qemu-img convert --object secret,…', and import \
             the result", .path.display())]
    Encrypted { path: PathBuf },
    #[error("cannot run qemu-img")]
    Run(#[source] io::Error),
    #[error("qemu-img failed: {0}")]
    Failed(String),
    #[error("cannot understand what qemu-img reports about the image")]
    Report(#[source] serde_json::Error),
}

/// `ImageInfo` of the QEMU QMP Reference Manual, also for the extents of a VMDK image.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Info {
    filename: PathBuf,
    format: String,
    virtual_size: u64,
    #[serde(default)]
    encrypted: bool,
    full_backing_filename: Option<PathBuf>,
    format_specific: Option<Specific>,
}

#[derive(Deserialize)]
struct Specific {
    data: Extents,
}

#[derive(Deserialize)]
struct Extents {
    #[serde(default)]
    extents: Vec<Info>,
}

/// `MapEntry` of the same manual.
#[derive(Deserialize)]
struct Mapping {
    length: u64,
    depth: u32,
    offset: Option<u64>,
}

/// Returns the size of the disk.
pub(super) async fn inspect(path: &Path, format: DiskFormat) -> Result<u64, ConvertError> {
    // First, because qemu-img refuses some of these without saying why.
    needs_parent(path, format.driver)?;
    let top: Info = match report(&["info"], format.driver, path).await {
        Err(ConvertError::Run(error)) if error.kind() == io::ErrorKind::NotFound => {
            return Err(ConvertError::NotInstalled { path: path.to_owned(), format: format.name });
        }
        top => top?,
    };
    let chain: Vec<Info> = match (
        report(&["info", "--backing-chain"], format.driver, path).await,
        top.full_backing_filename,
    ) {
        (Err(ConvertError::Failed(_)), Some(parent)) => {
            return Err(ConvertError::NoParent { path: path.to_owned(), parent });
        }
        (chain, _) => chain?,
    };
    // Parents first: nothing above one that is encrypted can be opened.
    for image in chain.iter().rev() {
        check(image).await?;
    }
    Ok(top.virtual_size)
}

async fn check(image: &Info) -> Result<(), ConvertError> {
    let Info { filename: path, format, .. } = image;
    if image.encrypted {
        return Err(ConvertError::Encrypted { path: path.clone() });
    }
    if needs_parent(path, format)? && image.full_backing_filename.is_none() {
        let what = "has only the changes to another image, and does not name it: add its parentFileNameHint to the \
                    descriptor, or merge them with 'vmkfstools -i'";
        return Err(ConvertError::Partial { path: path.clone(), what });
    }
    if !run(&["check", "-q"], format, path)
        .await?
        .status
        .code()
        .is_some_and(|code| USABLE.contains(&code))
    {
        return Err(ConvertError::Damaged { path: path.clone() });
    }
    let extents = image.format_specific.iter().flat_map(|it| &it.data.extents);
    for flat in extents.filter(|it| matches!(&*it.format, "FLAT" | "VMFS")) {
        check_length(&flat.filename, flat.virtual_size)?;
    }
    if UNCHECKED_ENDS.contains(&&**format) {
        let map: Vec<Mapping> = report(&["map"], format, path).await?;
        let ends =
            map.iter().filter(|it| it.depth == 0).filter_map(|it| Some(it.offset? + it.length));
        check_length(path, ends.max().unwrap_or(0))?;
    }
    Ok(())
}

/// Whether an image is complete only with a parent. Fails if qemu-img would not read that one.
fn needs_parent(path: &Path, driver: &str) -> Result<bool, ConvertError> {
    let path = path.to_owned();
    match dependence(&path, driver) {
        Ok(Dependence::None) => Ok(false),
        Ok(Dependence::Parent) => Ok(true),
        Ok(Dependence::Unsupported(what)) => Err(ConvertError::Partial { path, what }),
        Err(source) => Err(ConvertError::Read { path, source }),
    }
}

fn check_length(path: &Path, needed: u64) -> Result<(), ConvertError> {
    // It may be a block device.
    let found = File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0)));
    match found.map_err(|error| ConvertError::Failed(format!("{}: {error}", path.display())))? {
        found if found < needed => {
            Err(ConvertError::CutOff { path: path.to_owned(), needed, found })
        }
        _ => Ok(()),
    }
}

async fn run(arguments: &[&str], driver: &str, path: &Path) -> Result<Output, ConvertError> {
    let mut command = Command::new("qemu-img");
    command.args(arguments).args(["-f", driver]).arg(path).kill_on_drop(true);
    command.output().await.map_err(ConvertError::Run)
}

async fn report<T: DeserializeOwned>(
    arguments: &[&str],
    driver: &str,
    path: &Path,
) -> Result<T, ConvertError> {
    let output = run(&[arguments, &["--output=json"]].concat(), driver, path).await?;
    if !output.status.success() {
        return Err(failed(&output.stderr));
    }
    serde_json::from_slice(&output.stdout).map_err(ConvertError::Report)
}

/// The error with the last line that `qemu-img` printed.
pub(super) fn failed(stderr: &[u8]) -> ConvertError {
    let text = String::from_utf8_lossy(stderr);
    let line = text.lines().next_back().unwrap_or("it printed no message");
    ConvertError::Failed(line.trim_start_matches("qemu-img: ").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_qemu_img_are_reported() {
        let error = failed(b"qemu-img: warning\nqemu-img: Could not open 'x': Image is corrupt\n");
        assert_eq!(error.to_string(), "qemu-img failed: Could not open 'x': Image is corrupt");
    }
}
