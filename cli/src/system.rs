//! The programs, files and services of this host, for the commands that set it up.

pub(crate) mod fstab;
pub(crate) mod signatures;
pub(crate) mod unit;

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Output};

use torus_client::Failure;

/// Whether the kernel's NBD driver is loaded, or can be.
pub(crate) fn has_nbd_driver() -> bool {
    Path::new("/sys/module/nbd").exists() || run("modprobe", ["--dry-run", "nbd"]).is_ok()
}

/// The absolute path without symbolic links, as the kernel lists it, and fit for a configuration file. It need not exist.
pub(crate) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    let path = std::path::absolute(path).map_err(cannot("find", path))?;
    let mut resolved = None;
    for known in path.ancestors() {
        match known.canonicalize() {
            Ok(found) => {
                let rest = path.components().skip(known.components().count());
                resolved = Some(PathBuf::from_iter(found.components().chain(rest)));
                break;
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(cannot("find", known)(error)),
        }
    }
    let is_plain = |it: &PathBuf| {
        it.to_str().is_some_and(|text| !text.contains(char::is_control))
            && it.components().all(|part| part != Component::ParentDir)
    };
    resolved.filter(is_plain).ok_or_else(|| {
        Failure::usage(format!("{path:?} cannot be written to a configuration file"))
            .with_hint("use a path in UTF-8, without control characters and '..'")
    })
}

/// Adds the action and the path to an I/O error.
pub(crate) fn cannot(action: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot {action} {}: {error}", path.display()))
}

pub(crate) fn delete(path: &Path) -> Result<(), Failure> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot("delete", path)(error)),
        _ => Ok(()),
    }
}

/// Runs a program that must succeed, and returns what it prints.
pub(crate) fn run(
    program: &str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<String, Failure> {
    let Output { status, stdout, stderr } = output(program, arguments)?;
    if !status.success() {
        let reason = String::from_utf8_lossy(&stderr);
        return Err(Failure::failed(format!("{program} failed ({status}): {}", reason.trim())));
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}

/// Runs a program whose exit code is an answer.
pub(crate) fn output(
    program: &str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<Output, Failure> {
    // On Debian, the `PATH` of cron jobs and of `su` without a login lacks the tools for file systems.
    let mut path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/sbin:/sbin");
    let output = Command::new(program).env("PATH", path).args(arguments).output();
    output.map_err(cannot("run", Path::new(program)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_has_one_name() {
        let temporary = tempfile::tempdir().unwrap();
        let top = temporary.path().canonicalize().unwrap();
        std::os::unix::fs::symlink(&top, top.join("link")).unwrap();
        assert_eq!(resolve(&top.join("link/a/b/")).unwrap(), top.join("a/b"));
        assert!(resolve(&top.join("a\nb")).is_err() && resolve(&top.join("a/../b")).is_err());
    }
}
