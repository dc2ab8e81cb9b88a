//! Tells the format of an image by its magic bytes. A volume that is filled with the bytes of, say, a
//! qcow2 file is useless, so files that are not raw images are converted or refused.

use std::fs::File;
use std::os::unix::fs::FileExt;

use torus_dial::small_file;

use crate::stream::has_magic;

/// The magic bytes stand within so many bytes from the beginning.
pub(super) const HEAD: u64 = 512;

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Raw,
    /// A stream of `volume export`.
    Stream,
    Disk(DiskFormat),
    Compressed {
        /// The program that decompresses it to standard output.
        program: &'static str,
    },
    /// Holds files, perhaps a disk image among them.
    Archive(Archive),
    NoDisk(NoDisk),
}

/// Something that cannot become a whole disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}: {remedy}, or use --format raw to import it as it is")]
pub(super) struct NoDisk {
    /// With its article.
    name: &'static str,
    remedy: &'static str,
}

/// A format of archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Archive {
    /// With its article.
    pub(super) name: &'static str,
    pub(super) program: &'static str,
}

/// An image format of virtual machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFormat {
    pub name: &'static str,
    /// What qemu-img calls it.
    pub driver: &'static str,
}

const QCOW2: Kind = disk("qcow2", "qcow2");
const VMDK: Kind = disk("VMDK", "vmdk");
const VHD: Kind = disk("VHD", "vpc");
const PARALLELS: Kind = disk("Parallels", "parallels");
/// Begins the last sector of a DMG image: a signature and a version.
const DMG_MAGIC: &[u8] = b"koly\0\0\0\x04";
/// Begins a VHD image, or its last sector if it has a fixed size.
const VHD_MAGIC: &[u8] = b"conectix";

const LZ4: Kind = Kind::Compressed { program: "lz4cat" };
const DOWNLOAD_AGAIN: &str = "check the address, and download the image again";
const PAGE: Kind = no_disk("a web page or an XML document, not a disk", DOWNLOAD_AGAIN);
const JSON: Kind = no_disk("a JSON document, not a disk", DOWNLOAD_AGAIN);
const ERROR: Kind = no_disk("the error message of a web server, not a disk", DOWNLOAD_AGAIN);
const OVF: Kind =
    no_disk("the OVF description of a machine", "import the disk images that it names");
const MARKED_VMDK: Kind =
    no_disk("a VMDK descriptor with a byte order mark", "save it as UTF-8 without one");

/// How web pages and XML documents begin, in lower case.
const MARKUP: [&str; 9] =
    ["<!doctype", "<html", "<head", "<body", "<title", "<h1", "<!--", "<?xml", "<error"];

/// What web servers send as plain text in place of a file, in lower case.
const ERRORS: [&str; 5] = ["not found", "forbidden", "unauthorized", "denied", "bad gateway"];

/// Offset, magic bytes and what they stand for. Those without a source are known to file(1) 5.44, or to qemu-img.
const MAGIC: &[(usize, &[u8], Kind)] = &[
    (0, b"QFI\xfb\0\0\0\x01", disk("qcow", "qcow")),
    (0, b"QFI\xfb", QCOW2),
    (0, b"KDMV", VMDK),
    (0, b"COWD", VMDK),
    (0, b"# Disk DescriptorFile", VMDK),
    (0, VHD_MAGIC, VHD),
    (0, b"vhdxfile", disk("VHDX", "vhdx")),
    (64, b"\x7f\x10\xda\xbe", disk("VDI", "vdi")),
    (0, b"QED\0", disk("QED", "qed")),
    (0, b"WithoutFreeSpace", PARALLELS),
    (0, b"WithouFreSpacExt", PARALLELS),
    (0, b"Bochs Virtual HD Image", disk("Bochs", "bochs")),
    (0, b"#!/bin/sh\n#V2.0 Format\n", disk("cloop", "cloop")),
    (0, b"\x1f\x8b\x08", Kind::Compressed { program: "zcat" }),
    (0, b"\xfd7zXZ\0", Kind::Compressed { program: "xzcat" }),
    (0, b"\x28\xb5\x2f\xfd", Kind::Compressed { program: "zstdcat" }),
    // pzstd begins with a skippable frame: RFC 8878, section 3.1.2.
    (0, b"\x50\x2a\x4d\x18", Kind::Compressed { program: "zstdcat" }),
    (0, b"BZh", Kind::Compressed { program: "bzcat" }),
    // The frame format of LZ4, and its legacy frames.
    (0, b"\x04\x22\x4d\x18", LZ4),
    (0, b"\x02\x21\x4c\x18", LZ4),
    (0, b"\x89LZO\0\r\n\x1a\n", Kind::Compressed { program: "lzop -dc" }),
    (0, b"LZIP\x01", Kind::Compressed { program: "lzip -dc" }),
    (0, b"Rar!\x1a\x07", archive("a RAR archive", "unrar")),
    (0, b"MSWIM\0\0\0", archive("a WIM archive", "7z")),
    // An OVA file is one: the Open Virtualization Format Specification (DSP0243), section 5.3.
    (257, b"ustar", archive("a tar archive", "tar")),
    (0, b"PK\x03\x04", archive("a zip archive", "unzip")),
    (0, b"7z\xbc\xaf\x27\x1c", archive("a 7z archive", "7z")),
    // The first bytes of its header in vma_spec.txt of Proxmox's QEMU.
    (0, b"VMA\0", archive("a backup of Proxmox", "vma extract")),
    // SESPARSE_CONST_HEADER_MAGIC in QEMU's block/vmdk.c.
    (
        0,
        b"\xbe\xba\xfe\xca\0\0\0\0",
        no_disk(
            "only the changes of a VMware snapshot",
            "import its descriptor, the small .vmdk file",
        ),
    ),
    // RBD_DIFF_BANNER and RBD_IMAGE_BANNER_V2 of Ceph.
    (0, b"rbd diff v", no_disk("only the changes of an RBD image", "use 'rbd export'")),
    (0, b"rbd image v2\n", no_disk("an RBD export of format 2", "export it with format 1")),
    // DMU_BACKUP_MAGIC of OpenZFS, after the type and the length of the first record.
    (
        8,
        b"\xac\xcb\xba\xf5\x02\0\0\0",
        no_disk("a stream of 'zfs send'", "import the device of the zvol"),
    ),
    (
        0,
        b"btrfs-stream\0",
        no_disk("a stream of 'btrfs send'", "receive it, and import the image in it"),
    ),
    // The header in Linux's drivers/md/dm-snap-persistent.c: valid, and of version 1.
    (
        0,
        b"SnAp\x01\0\0\0\x01\0\0\0",
        no_disk("only the changes of an LVM snapshot", "import the device of the snapshot"),
    ),
    // IMAGE_MAGIC in Partclone's partclone.h.
    (0, b"partclone-image", no_disk("an image of Partclone", "restore it to a raw file")),
    (
        0,
        b"\x3a\xff\x26\xed\x01\0",
        no_disk("a sparse image of Android", "convert it with simg2img"),
    ),
    (0, b"EVF\t\r\n\xff\0", no_disk("an EWF image", "convert it with ewfexport")),
    // docs/spec.md of Git LFS.
    (0, b"version https://git-lfs", no_disk("a pointer of Git LFS", "run 'git lfs pull'")),
    (0, b"d8:announce", no_disk("a torrent file", "download the image that it describes")),
];

const fn disk(name: &'static str, driver: &'static str) -> Kind {
    Kind::Disk(DiskFormat { name, driver })
}

const fn archive(name: &'static str, program: &'static str) -> Kind {
    Kind::Archive(Archive { name, program })
}

const fn no_disk(name: &'static str, remedy: &'static str) -> Kind {
    Kind::NoDisk(NoDisk { name, remedy })
}

impl Kind {
    /// The kind that the first bytes tell, if they tell one.
    pub(super) fn of_head(head: &[u8]) -> Option<Self> {
        let matches = |offset: usize, magic: &[u8]| {
            head.get(offset..).is_some_and(|rest| rest.starts_with(magic))
        };
        let found = MAGIC.iter().find(|(offset, magic, _)| matches(*offset, magic));
        has_magic(head)
            .then_some(Self::Stream)
            .or(found.map(|(_, _, kind)| *kind))
            .or_else(|| Self::of_text(head))
    }

    /// The kind of a file that begins with text. Other text than this may be the content of a disk.
    fn of_text(head: &[u8]) -> Option<Self> {
        let (text, is_marked) = small_file::decode_lossy(head);
        let text = text.to_ascii_lowercase();
        // The first page of an image at an address is filled up with zeros.
        let text = text.trim_end_matches('\0').trim_start();
        if text.contains(|it: char| it.is_ascii_control() && !it.is_ascii_whitespace()) {
            None
        } else if MARKUP.iter().any(|start| text.starts_with(start)) {
            Some(if text.contains("dmtf.org/ovf") { OVF } else { PAGE })
        } else if text.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with('"')) {
            Some(JSON)
        } else if text.starts_with("# disk descriptorfile") || text.contains("\ncreatetype") {
            Some(if is_marked { MARKED_VMDK } else { VMDK })
        } else if text.len() < 100 && ERRORS.iter().any(|error| text.contains(error)) {
            Some(ERROR)
        } else {
            None
        }
    }

    /// The kind of a file that begins with `head`. `file` has `size` bytes if it can be read at any offset.
    pub(super) fn detect(head: &[u8], file: &File, size: Option<u64>) -> Self {
        if let Some(kind) = Self::of_head(head) {
            return kind;
        }
        let mut footer = [0; VHD_MAGIC.len()];
        let last_sector = size.and_then(|size| size.checked_sub(HEAD));
        let read = last_sector.map(|offset| file.read_exact_at(&mut footer, offset));
        match (read, &footer[..]) {
            (Some(Ok(())), VHD_MAGIC) => VHD,
            (Some(Ok(())), DMG_MAGIC) => disk("DMG", "dmg"),
            _ => Self::Raw,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[track_caller]
    fn check(content: &[u8], expected: Kind) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content).unwrap();
        let head = &content[..content.len().min(512)];
        assert_eq!(Kind::detect(head, &file, Some(content.len() as u64)), expected);
    }

    #[test]
    fn formats_are_known_by_their_magic_bytes() {
        let compressed = |program| Kind::Compressed { program };
        check(b"TORUSVOL\x01\x00", Kind::Stream);
        check(b"QFI\xfb\0\0\0\x03", QCOW2);
        check(b"\x1f\x8b\x08\x00", compressed("zcat"));
        check(b"\x28\xb5\x2f\xfd\x04", compressed("zstdcat"));
        check(b"\x50\x2a\x4d\x18\x04\0\0\0", compressed("zstdcat"));
        check(&[&[b'<'; 64][..], b"\x7f\x10\xda\xbe"].concat(), disk("VDI", "vdi"));
        check(&[&[1; 4096][..], b"conectix", &[0; 504]].concat(), VHD);
        check(&[&[b'a'; 257][..], b"ustar\x0000"].concat(), archive("a tar archive", "tar"));
        check(b"\x04\x22\x4d\x18\x64", LZ4);
        check(b"PK\x03\x04\x14\0", archive("a zip archive", "unzip"));
        check(b"VMA\0\0\0\0\x01", archive("a backup of Proxmox", "vma extract"));
    }

    #[test]
    fn documents_are_no_disks_however_they_were_saved() {
        let descriptor = "# Disk DescriptorFile\r\nversion=1\r\n";
        for (text, kind) in [
            ("\n <!DOCTYPE HTML>\n<title>404 – nicht gefunden</title>", PAGE),
            ("<?xml version=\"1.0\"?><Error><Code>AccessDenied</Code></Error>", PAGE),
            (
                "<?xml version=\"1.0\"?><Envelope xmlns=\"http://schemas.dmtf.org/ovf/envelope/1\">",
                OVF,
            ),
            ("{\n  \"message\": \"Not Found\"\n}", JSON),
            ("404: Not Found", ERROR),
            (descriptor, MARKED_VMDK),
        ] {
            let marked = format!("\u{feff}{text}");
            check(text.as_bytes(), if text == descriptor { VMDK } else { kind });
            check(marked.as_bytes(), kind);
            check(&marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(), kind);
            check(&marked.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>(), kind);
        }
        check(&[&b"<html>"[..], &[0; 4090]].concat(), PAGE);
        check(b"version=1\nCID=1\ncreateType=\"vmfs\"\n", VMDK);
    }

    #[test]
    fn everything_else_is_raw() {
        for content in
            [&b""[..], b"QF", &[0; 512], &[1; 5000], b" QFI\xfb", b"text\n", b"<html\0\x01"]
        {
            check(content, Kind::Raw);
        }
    }
}
