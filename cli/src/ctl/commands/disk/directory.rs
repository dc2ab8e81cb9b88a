//! The data directory of a disk: what it contains, which file system it is on, and how it is prepared.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown};
use std::path::{Path, PathBuf};

use nix::unistd::User;
use serde::Deserialize;
use torus_client::Failure;
use torus_client::credentials::secret_file;
use torus_dial::small_file;

use crate::system::{self, cannot};

/// The user of the services.
const USER: &str = "torus";
pub(super) const KEY_FILE: &str = "authority.pem";
/// What a new file system contains, and what a daemon leaves that was never in a cluster.
const UNUSED: [&str; 6] = ["lost+found", "peer", "peer.new", "block.new", "join-token", KEY_FILE];
/// A daemon that was in a cluster has one of these.
const OF_PEER: [&str; 3] = ["block", "cluster", "metadata"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Unused,
    Peer,
    /// The name of a file of another program.
    Foreign(String),
}

/// A mounted file system, as findmnt(8) describes it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Mount {
    #[serde(rename = "target")]
    pub(super) point: PathBuf,
    #[serde(rename = "source")]
    pub(super) device: Option<String>,
    /// The same for all mounts and subvolumes of a file system.
    #[serde(rename = "maj:min")]
    pub(super) number: String,
    #[serde(rename = "fstype")]
    pub(super) kind: String,
}

/// As [`system::resolve`], but only the last component may be missing: the others may be on a disk that is not mounted.
pub(super) fn resolve(dir: &Path) -> Result<PathBuf, Failure> {
    let dir = system::resolve(dir)?;
    let known = nearest(&dir);
    fs::metadata(known).map_err(cannot("find", known))?;
    Ok(dir)
}

/// The directory, or its parent if it is yet to be created.
pub(super) fn nearest(dir: &Path) -> &Path {
    if dir.exists() { dir } else { dir.parent().unwrap_or(dir) }
}

pub(super) fn content(dir: &Path) -> Result<Content, Failure> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().display().to_string());
    match fs::read_dir(dir).and_then(|entries| entries.map(name).collect::<io::Result<Vec<_>>>()) {
        Ok(names) => Ok(classify(&names)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Content::Unused),
        Err(error) => Err(cannot("read", dir)(error)),
    }
}

pub(super) fn classify(names: &[String]) -> Content {
    if names.iter().any(|name| OF_PEER.contains(&name.as_str()))
        && names.iter().any(|name| name == "peer" || name == KEY_FILE)
    {
        return Content::Peer;
    }
    let foreign = names.iter().filter(|name| !UNUSED.contains(&name.as_str())).min();
    foreign.map_or(Content::Unused, |name| Content::Foreign(name.clone()))
}

/// The space that a daemon has reserved before it was killed. The next one releases it.
pub(super) fn reserved_bytes(dir: &Path) -> u64 {
    let files = fs::read_dir(dir.join("block.new")).into_iter().flatten().flatten();
    // `st_blocks` counts units of 512 bytes (stat(3type)).
    files.flat_map(|file| file.metadata()).map(|file| file.blocks() * 512).sum()
}

/// The keys of the cluster, if this user can read them. A daemon that waits for a cluster has keys of its own.
pub(super) fn keys(dir: &Path) -> Option<String> {
    content(dir).ok().filter(|content| *content == Content::Peer)?;
    let keys = secret_file::read(&dir.join(KEY_FILE)).ok()?;
    torus_dial::Authority::from_key_pem(&keys).is_ok().then_some(keys)
}

/// Fails if [`prepare`] would, or if it would overwrite something of value.
pub(super) fn check(dir: &Path, keys: Option<&str>) -> Result<(), Failure> {
    // Without a daemon's identity beside them, other keys may be somebody's only copy.
    let found = small_file::read_text(&dir.join(KEY_FILE)).ok();
    let is_same =
        |found: &str| keys.is_some_and(|keys| keys.trim().lines().eq(found.trim().lines()));
    if found.is_some_and(|found| !is_same(&found)) && !dir.join("peer").exists() {
        return Err(Failure::failed(format!(
            "{} has the keys of another cluster; move them away, or name another directory",
            dir.join(KEY_FILE).display()
        )));
    }
    user().map(drop)
}

fn user() -> Result<User, Failure> {
    let missing = || Failure::failed(format!("there is no user {USER}; the package creates it"));
    User::from_name(USER)?.ok_or_else(missing)
}

/// Gives the directory to the user of the services. With the keys in it, the daemon needs no token.
pub(super) fn prepare(dir: &Path, keys: Option<&str>) -> Result<(), Failure> {
    let user = user()?;
    let (uid, gid) = (Some(user.uid.as_raw()), Some(user.gid.as_raw()));
    let prepare = || {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o750))?;
        forget_secrets(dir)?;
        if let Some(keys) = keys {
            secret_file::write(&dir.join(KEY_FILE), keys)?;
            lchown(dir.join(KEY_FILE), uid, gid)?;
        }
        chown(dir, uid, gid)
    };
    prepare().map_err(cannot("prepare", dir))
}

/// Deletes the keys and the token in the directory of a daemon that is in no cluster.
pub(super) fn forget_secrets(dir: &Path) -> io::Result<()> {
    [KEY_FILE, "join-token"].iter().try_for_each(|name| match fs::remove_file(dir.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    })
}

impl Mount {
    /// The file system that contains `path`, which must exist.
    pub(super) fn of(path: &Path) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        struct Found {
            filesystems: Vec<Mount>,
        }
        let options =
            ["--json", "--output=TARGET,SOURCE,MAJ:MIN,FSTYPE", "--target"].map(OsStr::new);
        let json = system::run("findmnt", options.into_iter().chain([path.as_os_str()]))?;
        // The last one hides the others that have the same mount point.
        let mount = serde_json::from_str::<Found>(&json)?.filesystems.pop();
        mount.ok_or_else(|| Failure::failed(format!("{} is on no file system", path.display())))
    }

    pub(super) fn is_in_fstab(&self) -> Result<bool, Failure> {
        let arguments = ["--fstab".as_ref(), "--mountpoint".as_ref(), self.point.as_os_str()];
        Ok(system::output("findmnt", arguments)?.status.success())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[track_caller]
    fn check(names: &str, expected: Content) {
        let names: Vec<String> = names.split_whitespace().map(str::to_owned).collect();
        assert_eq!(classify(&names), expected);
    }

    #[test]
    fn only_a_directory_without_data_is_unused() {
        check("", Content::Unused);
        check("lost+found authority.pem", Content::Unused);
        check("peer block.new authority.pem join-token", Content::Unused);
        check("peer metadata", Content::Peer);
        check("peer block notes", Content::Peer);
        check("lost+found photos", Content::Foreign("photos".to_owned()));
        check("metadata", Content::Foreign("metadata".to_owned()));
    }

    #[test]
    fn a_directory_has_one_name() {
        let temporary = tempfile::tempdir().unwrap();
        let top = temporary.path().canonicalize().unwrap();
        fs::create_dir(top.join("disk")).unwrap();
        symlink(top.join("disk"), top.join("link")).unwrap();
        assert_eq!(resolve(&top.join("link/")).unwrap(), top.join("disk"));
        assert_eq!(resolve(&top.join("link/new")).unwrap(), top.join("disk/new"));
        assert!(resolve(&top.join("missing/new")).unwrap_err().line().starts_with("cannot find"));
        assert!(resolve(&top.join("a\nb")).unwrap_err().line().contains("control characters"));
    }
}
