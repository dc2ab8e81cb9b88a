//! The file systems that are mounted, and those that `/etc/fstab` lists.
//!
//! The crate `procfs` is not used: it fails on a path that is not UTF-8, and leaves blanks in mount points escaped.
//!
//! Sources: proc_pid_mountinfo(5), fstab(5).

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// A line of `/proc/self/mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The number of its device, like `43:0`. Btrfs shows a number of its own.
    pub device_number: String,
    /// The folder of the file system that is shown at the mount point.
    pub root: PathBuf,
    pub point: PathBuf,
    /// The type of the file system, like `ext4`.
    pub kind: String,
    /// For most types, the device.
    pub source: PathBuf,
    /// The options of the file system, separated by commas.
    pub options: String,
}

/// The mounts that this process sees, in the order in which they were made. No file system is touched, so none can
/// make this hang.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read("/proc/self/mountinfo")?))
}

/// The mounts in the content of a file `mountinfo`.
pub fn parse(mountinfo: &[u8]) -> Vec<Mount> {
    let text = |field| String::from_utf8_lossy(field).into_owned();
    let mount = |line| {
        let fields: Vec<&[u8]> = <[u8]>::split(line, |byte| *byte == b' ').collect();
        let [_, _, number, root, point, rest @ ..] = &fields[..] else { return None };
        let separator = rest.iter().position(|field| *field == b"-")?;
        let [_, kind, source, options, ..] = &rest[separator..] else { return None };
        Some(Mount {
            device_number: text(number),
            root: unescape(root),
            point: unescape(point),
            kind: text(kind),
            source: unescape(source),
            options: text(options),
        })
    };
    mountinfo.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

/// The mount points in the content of `/etc/fstab`.
pub fn listed_points(fstab: &[u8]) -> impl Iterator<Item = PathBuf> {
    table_lines(fstab)
        .filter_map(|line| line.into_iter().nth(1))
        .filter(|point| point.is_absolute())
}

/// The fields of each line of a table like `/etc/fstab`, without the comments. A line may lack fields.
pub fn table_lines(table: &[u8]) -> impl Iterator<Item = Vec<PathBuf>> {
    let lines =
        table.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().starts_with(b"#"));
    lines.map(|line| {
        line.split(u8::is_ascii_whitespace)
            .filter(|field| !field.is_empty())
            .map(unescape)
            .collect()
    })
}

/// Both files write blanks and backslashes as three octal digits after a backslash.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut text = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        let code = str::from_utf8(digits).ok().and_then(|it| u8::from_str_radix(it, 8).ok());
        match code {
            Some(code) => text.push(code),
            None => text.extend([&b"\\"[..], digits].concat()),
        }
        text.extend(rest);
    }
    OsString::from_vec(text).into()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn any_path_can_be_a_mount_point() {
        let mounts = parse(
            b"37 36 8:17 /sub /srv/disk\\0402 rw shared:1 master:2 - xfs /dev/sdb1 rw,noquota\n\
              38 36 0:45 / /mnt/caf\xe9\\134 rw - tmpfs  rw\n",
        );
        expect![[r#"
            Mount { device_number: "8:17", root: "/sub", point: "/srv/disk 2", kind: "xfs", source: "/dev/sdb1", options: "rw,noquota" }
            Mount { device_number: "0:45", root: "/", point: "/mnt/caf\xE9\\", kind: "tmpfs", source: "", options: "rw" }
        "#]]
        .assert_eq(&mounts.iter().map(|mount| format!("{mount:?}\n")).collect::<String>());
    }
}
