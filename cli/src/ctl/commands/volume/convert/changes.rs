//! Recognises images that hold only a part of a disk, by their own headers. qemu-img takes some of them for whole disks,
//! and reads zeros for the rest. It does report the parents of qcow2, qcow and QED images.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::Path;

use torus_dial::small_file;
use uuid::{Uuid, uuid};

const SECTOR: u64 = 512;
/// The most that is read of a descriptor or a table.
const TABLE_MAX: u64 = 64 << 10;

/// What an image needs besides itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dependence {
    None,
    /// A parent, which qemu-img reads if the image names it.
    Parent,
    /// Files that qemu-img does not read. The text continues a sentence that begins with the name of the image.
    Unsupported(&'static str),
}

const OF_HYPER_V: Dependence = Dependence::Unsupported(
    "is a differencing disk, which has only the changes to its parent: merge them first, with \
     Convert-VHD of Hyper-V or 'xe vdi-export' of XenServer",
);
const OF_VIRTUALBOX: Dependence = Dependence::Unsupported(
    "is a differencing disk, which has only the changes to its parent: merge them first, with \
     'VBoxManage clonemedium'",
);
const OF_PARALLELS: Dependence = Dependence::Unsupported(
    "is one of the snapshots in the DiskDescriptor.xml beside it: merge them first, with \
     'prl_disk_tool merge'",
);
const EXTENT: Dependence = Dependence::Unsupported(
    "is only a part of a VMDK image, or the changes of a snapshot: import its descriptor, the \
     small .vmdk file",
);

/// `driver` is what qemu-img calls the format. Headers that are damaged are left to qemu-img.
pub(super) fn dependence(path: &Path, driver: &str) -> io::Result<Dependence> {
    let found = match driver {
        "vpc" => is_differencing_vhd(&File::open(path)?)?.then_some(OF_HYPER_V),
        "vhdx" => is_differencing_vhdx(&File::open(path)?)?.then_some(OF_HYPER_V),
        "vdi" => is_differencing_vdi(&File::open(path)?)?.then_some(OF_VIRTUALBOX),
        "parallels" => has_parallels_snapshots(path)?.then_some(OF_PARALLELS),
        "vmdk" => Some(of_vmdk(&File::open(path)?)?),
        _ => None,
    };
    Ok(found.unwrap_or(Dependence::None))
}

/// The footer, and its copy in the first sector, have the disk type 4. QEMU's block/vpc.c has the layout, and ignores that type.
fn is_differencing_vhd(mut file: &File) -> io::Result<bool> {
    let last = file.seek(SeekFrom::End(0))?.saturating_sub(SECTOR);
    let footers = [read(file, 0, SECTOR)?, read(file, last, SECTOR)?];
    let footer = footers.iter().find(|footer| footer.starts_with(b"conectix"));
    Ok(footer.and_then(|footer| field(footer, 60)).map(u32::from_be_bytes) == Some(4))
}

/// The file parameters have the flag `HasParent`. They are an item of the metadata, which is a region. Source: QEMU's
/// block/vhdx.c.
fn is_differencing_vhdx(file: &File) -> io::Result<bool> {
    const REGION_TABLE: u64 = 192 << 10;
    const METADATA: Uuid = uuid!("8b7ca206-4790-4b9a-b8fe-575f050f886e");
    const FILE_PARAMETERS: Uuid = uuid!("caa16737-fa36-4d43-b3b6-33f0aa44e76b");
    const HAS_PARENT: u8 = 2;
    // Both tables have a header, and entries of 32 bytes that begin with a GUID and an offset.
    let find = |table: u64, header: u64, id: Uuid| -> io::Result<Option<[u8; 8]>> {
        let entries = read(file, table.saturating_add(header), TABLE_MAX)?;
        let entry = entries.chunks(32).find(|entry| entry.starts_with(&id.to_bytes_le()));
        Ok(entry.and_then(|entry| field(entry, 16)))
    };
    let Some(region) = find(REGION_TABLE, 16, METADATA)?.map(u64::from_le_bytes) else {
        return Ok(false);
    };
    let Some([a, b, c, d, ..]) = find(region, 32, FILE_PARAMETERS)? else { return Ok(false) };
    let parameters = read(file, region + u64::from(u32::from_le_bytes([a, b, c, d])), 8)?;
    Ok(parameters.get(4).is_some_and(|flags| flags & HAS_PARENT != 0))
}

/// The image type is 3, undo, or 4, differencing. Its place is that in `VdiHeader` of QEMU's block/vdi.c.
fn is_differencing_vdi(file: &File) -> io::Result<bool> {
    Ok(matches!(field(&read(file, 0, SECTOR)?, 76).map(u32::from_le_bytes), Some(3 | 4)))
}

/// Only the descriptor knows, with an element `Shot` for each image of the chain. Source: QEMU's docs/interop/prl-xml.txt.
fn has_parallels_snapshots(path: &Path) -> io::Result<bool> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match small_file::read_text(&path.with_file_name("DiskDescriptor.xml")) {
        Ok(text) => Ok(text.contains(&*name) && text.matches("<Shot>").count() > 1),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io::Error::other(format!("DiskDescriptor.xml: {error}"))),
    }
}

/// The descriptor is a file of its own, or a part of a sparse file. Source: QEMU's block/vmdk.c, which opens a parent only
/// by `parentFileNameHint`, and a sparse file without any descriptor too.
fn of_vmdk(file: &File) -> io::Result<Dependence> {
    let head = read(file, 0, SECTOR)?;
    let sector = match (field(&head, 0).as_ref(), field(&head, 28)) {
        (Some(b"COWD"), _) => return Ok(EXTENT),
        (Some(b"KDMV"), Some(sector)) => u64::from_le_bytes(sector),
        _ => 0,
    };
    let text = read(file, sector.saturating_mul(SECTOR), TABLE_MAX)?;
    let text = String::from_utf8_lossy(text.split(|byte| *byte == 0).next().unwrap_or_default());
    let value = |key: &str| {
        let mut entries = text.lines().filter_map(|line| line.split_once('='));
        entries.find(|(found, _)| found.trim() == key).map(|(_, value)| value.trim())
    };
    Ok(match value("parentCID").map(|id| u32::from_str_radix(id, 16)) {
        _ if head.starts_with(b"KDMV") && value("createType").is_none() => EXTENT,
        None | Some(Ok(0 | u32::MAX)) => Dependence::None,
        Some(_) => Dependence::Parent,
    })
}

/// Fewer bytes at the end of the file.
fn read(mut file: &File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
