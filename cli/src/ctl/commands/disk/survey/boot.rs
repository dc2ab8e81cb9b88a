//! The devices that the next boot needs.
//!
//! The tables are read here, not by findmnt(8). That skips a line with a flaw, though its device is wanted all the same.
//!
//! Sources: fstab(5), crypttab(5), systemd.mount(5), systemd-cryptsetup-generator(8).

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use torus_client::Failure;
use torus_host::mounts;

use crate::ctl::commands::disk::devices::{self, Device};
use crate::system::signatures::Signature;
use crate::system::{cannot, fstab};

const CRYPTTAB: &str = "/etc/crypttab";
const COMMAND_LINE: &str = "/proc/cmdline";
/// Where an administrator puts units.
const UNITS: &str = "/etc/systemd/system";

/// A place in the configuration that names a device.
#[derive(Clone, Debug)]
pub(crate) struct Reference {
    pub(super) source: Source,
    /// The file that has it, or the like.
    pub(super) origin: String,
    /// What the device is used as.
    pub(super) purpose: String,
    /// Only `/etc/fstab` gives it.
    pub(super) point: Option<PathBuf>,
    /// The device that is mounted there now.
    pub(super) mounted: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Uuid(String),
    Label(String),
    PartUuid(String),
    PartLabel(String),
    Path(PathBuf),
}

pub(super) fn references() -> Result<Vec<Reference>, Failure> {
    let mut found = of_fstab(&read(Path::new(fstab::FSTAB))?);
    let mounts = mounts::read()?;
    for reference in &mut found {
        // An automount is not the device.
        let mount = mounts.iter().rfind(|mount| Some(&mount.point) == reference.point.as_ref());
        reference.mounted =
            mount.filter(|mount| mount.kind != "autofs").map(|it| it.source.clone());
    }
    found.extend(of_crypttab(&read(Path::new(CRYPTTAB))?));
    found.extend(of_command_line(&String::from_utf8_lossy(&read(Path::new(COMMAND_LINE))?)));
    for entry in fs::read_dir(UNITS).map_err(cannot("read", Path::new(UNITS)))? {
        let unit = entry?.path();
        if unit.extension().is_some_and(|kind| kind == "mount" || kind == "swap") {
            found.extend(of_unit(&unit, &String::from_utf8_lossy(&read(&unit)?)));
        }
    }
    Ok(found)
}

/// A missing file is empty.
fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(cannot("read", path)),
    }
}

pub(super) fn of_fstab(table: &[u8]) -> Vec<Reference> {
    let reference = |line: Vec<PathBuf>| {
        let [source, point, ..] = &line[..] else { return None };
        let found =
            Reference::new(&source.to_string_lossy(), fstab::FSTAB, &point.to_string_lossy());
        Some(Reference { point: Some(point.clone()), ..found? })
    };
    mounts::table_lines(table).filter_map(reference).collect()
}

/// A line names the encrypted device, and may name one with the key or the header: as `DEVICE`, as systemd's `FILE:DEVICE`,
/// or as Debian's `DEVICE:FILE`.
pub(super) fn of_crypttab(table: &[u8]) -> Vec<Reference> {
    let mut found = Vec::new();
    for line in mounts::table_lines(table) {
        let line: Vec<_> = line.iter().map(|field| field.to_string_lossy()).collect();
        let [name, source, rest @ ..] = &line[..] else { continue };
        found.extend(Reference::new(source, CRYPTTAB, &format!("the encrypted device {name}")));
        let options = rest.iter().skip(1).flat_map(|options| options.split(','));
        let headers = options.filter_map(|option| option.strip_prefix("header="));
        for place in rest.first().map(|key| &**key).into_iter().chain(headers) {
            let first = place.split_once(':').map(|(_, device)| device);
            let last = place.rsplit_once(':').map(|(device, _)| device);
            let purpose = format!("the key or the header of {name}");
            let sources = [Some(place), first, last].into_iter().flatten();
            found.extend(sources.filter_map(|source| Reference::new(source, CRYPTTAB, &purpose)));
        }
    }
    found
}

pub(super) fn of_command_line(line: &str) -> Vec<Reference> {
    let reference = |word: &str| {
        let (key, value) = word.trim_start_matches("rd.").split_once('=')?;
        let uuid = value.trim_start_matches("luks-").split('=').next()?;
        let source = matches!(key, "luks.uuid" | "luks.name").then(|| format!("UUID={uuid}"))?;
        Reference::new(&source, "the kernel's command line", "an encrypted device")
    };
    line.split_whitespace().filter_map(reference).collect()
}

pub(super) fn of_unit(path: &Path, text: &str) -> Option<Reference> {
    let value = |wanted: &str| {
        let mut settings = text.lines().filter_map(|line| line.split_once('='));
        settings.rfind(|(key, _)| key.trim() == wanted).map(|(_, value)| value.trim())
    };
    Reference::new(value("What")?, &path.to_string_lossy(), value("Where").unwrap_or("swap"))
}

impl Reference {
    /// `None` if `source` cannot be a device.
    fn new(source: &str, origin: &str, purpose: &str) -> Option<Self> {
        let (origin, purpose) = (origin.to_owned(), purpose.to_owned());
        Some(Self { source: Source::parse(source)?, origin, purpose, point: None, mounted: None })
    }
}

impl Source {
    /// The tags are those of `mnt_valid_tagname` in libmount.
    fn parse(text: &str) -> Option<Self> {
        // If two devices have a UUID, the link leads to either.
        if let Some(uuid) = text.strip_prefix("/dev/disk/by-uuid/") {
            return Some(Self::Uuid(uuid.to_owned()));
        }
        if text.starts_with("/dev/") {
            return Some(Self::Path(text.into()));
        }
        let (tag, value) = text.split_once('=')?;
        let value = value.trim_matches(['"', '\'']).to_owned();
        match tag {
            "UUID" => Some(Self::Uuid(value)),
            "LABEL" => Some(Self::Label(value)),
            "PARTUUID" => Some(Self::PartUuid(value)),
            "PARTLABEL" => Some(Self::PartLabel(value)),
            "ID" => Some(Self::Path(Path::new("/dev/disk/by-id").join(value))),
            _ => None,
        }
    }

    pub(super) fn names(&self, device: &Device, signatures: &[Signature]) -> bool {
        let is_same = |found: &Option<String>, id: &str| {
            found.as_ref().is_some_and(|found| found.eq_ignore_ascii_case(id))
        };
        match self {
            Self::Uuid(uuid) => signatures.iter().any(|found| is_same(&found.uuid, uuid)),
            Self::Label(label) => {
                signatures.iter().any(|found| found.label.as_ref() == Some(label))
            }
            Self::PartUuid(uuid) => is_same(&device.partuuid, uuid),
            Self::PartLabel(label) => device.partlabel.as_ref() == Some(label),
            Self::Path(path) => {
                *path == device.path || devices::number_at(path).as_ref() == Some(&device.number)
            }
        }
    }
}
