//! Finds the daemons that `torusctl disk add` has set up on this host. Each has a configuration file that is
//! named after its port.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use torus_dial::small_file;

use crate::address::{Address, DEFAULT_PORT};

/// `torusd@.service` names this directory too.
pub const CONFIG_DIR: &str = "/etc/torus/disks";

/// Where the services note the addresses of other hosts, one on each line.
pub const OTHER_HOSTS: &str = "/var/cache/torus/other-hosts";

/// The configuration file of the daemon with this port.
pub fn config_file(port: u16) -> PathBuf {
    Path::new(CONFIG_DIR).join(format!("{port}.toml"))
}

/// Whether the package is installed, with which `torusctl` sets up the daemons.
pub(crate) fn has_package() -> bool {
    Path::new(CONFIG_DIR).with_file_name("torusd.toml").exists()
}

/// The ports of the daemons, in ascending order.
pub fn ports() -> io::Result<Vec<u16>> {
    ports_in(Path::new(CONFIG_DIR))
}

/// Where clients look for the cluster by default: at all daemons of this host, as the disk of any may have failed.
pub fn local_addresses() -> Vec<Address> {
    // A user who may not read the configuration still gets the default port.
    let ports = std::iter::once(DEFAULT_PORT).chain(ports().unwrap_or_default());
    ports.map(|port| Address::new(Ipv4Addr::LOCALHOST.into(), port)).collect()
}

/// Some other hosts of the cluster, as the daemons of this one last knew them.
pub fn other_hosts() -> Vec<Address> {
    let text = small_file::read_text(Path::new(OTHER_HOSTS)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn ports_in(dir: &Path) -> io::Result<Vec<u16>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries.collect::<Result<Vec<_>, _>>()?,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error),
    };
    let port =
        |entry: &fs::DirEntry| entry.file_name().to_str()?.strip_suffix(".toml")?.parse().ok();
    let mut ports: Vec<u16> = entries.iter().filter_map(port).collect();
    ports.sort_unstable();
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_are_named_after_a_port_count() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["40002.toml", "40001.toml", "40001.toml~", "notes.toml", "99999.toml"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(ports_in(dir.path()).unwrap(), [40001, 40002]);
        assert!(ports_in(&dir.path().join("missing")).unwrap().is_empty());
    }
}
