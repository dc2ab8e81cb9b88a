//! Tells the format of an image by its magic bytes. A volume that is filled with the bytes of, say, a
//! qcow2 file is useless, so files that are not raw images are converted or refused.

use std::fs::File;
use std::os::unix::fs::FileExt;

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

/// Offset, magic bytes and what they stand for.
const MAGIC: [(usize, &[u8], Kind); 21] = [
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
    (0, b"BZh", Kind::Compressed { program: "bzcat" }),
    // An OVA file is one: the Open Virtualization Format Specification (DSP0243), section 5.3.
    (257, b"ustar", archive("a tar archive", "tar")),
    (0, b"PK\x03\x04", archive("a zip archive", "unzip")),
    (0, b"7z\xbc\xaf\x27\x1c", archive("a 7z archive", "7z")),
    // The first bytes of its header in vma_spec.txt of Proxmox's QEMU.
    (0, b"VMA\0", archive("a backup of Proxmox", "vma extract")),
];

const fn disk(name: &'static str, driver: &'static str) -> Kind {
    Kind::Disk(DiskFormat { name, driver })
}

const fn archive(name: &'static str, program: &'static str) -> Kind {
    Kind::Archive(Archive { name, program })
}

impl Kind {
    /// The kind that the first bytes tell, if they tell one.
    pub(super) fn of_head(head: &[u8]) -> Option<Self> {
        let matches = |offset: usize, magic: &[u8]| {
            head.get(offset..).is_some_and(|rest| rest.starts_with(magic))
        };
        let found = MAGIC.iter().find(|(offset, magic, _)| matches(*offset, magic));
        has_magic(head).then_some(Self::Stream).or(found.map(|(_, _, kind)| *kind))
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
        check(&[&[b'<'; 64][..], b"\x7f\x10\xda\xbe"].concat(), disk("VDI", "vdi"));
        check(&[&[1; 4096][..], b"conectix", &[0; 504]].concat(), VHD);
        check(&[&[b'a'; 257][..], b"ustar\x0000"].concat(), archive("a tar archive", "tar"));
        check(b"PK\x03\x04\x14\0", archive("a zip archive", "unzip"));
        check(b"VMA\0\0\0\0\x01", archive("a backup of Proxmox", "vma extract"));
    }

    #[test]
    fn everything_else_is_raw() {
        for content in [&b""[..], b"QF", &[0; 512], &[1; 5000], b" QFI\xfb"] {
            check(content, Kind::Raw);
        }
    }
}
