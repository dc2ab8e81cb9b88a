//! The systemd service of a disk, and the files that configure it.

use std::fmt;
use std::path::{Path, PathBuf};

use torus_client::Failure;
use torus_client::local_daemons;
use torus_host::files::write;

use super::records::Drive;
use crate::system::unit::{Unit, lack_of};
use crate::system::{cannot, delete, run};

/// The key of a drop-in that records the drives, because a failed drive cannot report its model and serial number. systemd
/// ignores keys that begin with `X-` (systemd.unit(5)).
const DRIVES: &str = "X-TorusDrives=";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    /// `torusd.service`.
    First,
    /// `torusd@PORT.service`.
    Added(u16),
}

/// Fails on a host that cannot run the services.
pub(super) fn check_installed(command: &str) -> Result<(), Failure> {
    let Some(missing) = lack_of("torusd@.service") else { return Ok(()) };
    Err(Failure::failed(format!(
        "'torusctl {command}' manages systemd services, and {missing}; start one torusd for each disk, and add it \
         with 'torusctl peer add'"
    )))
}

impl Service {
    pub(super) fn config_file(self) -> PathBuf {
        match self {
            Self::First => PathBuf::from("/etc/torus/torusd.toml"),
            Self::Added(port) => local_daemons::config_file(port),
        }
    }

    pub(super) fn unit(self) -> Unit {
        Unit::new(self.to_string(), "disk")
    }

    /// Whether it runs, or will at the next boot.
    pub(super) fn is_in_use(self) -> Result<bool, Failure> {
        let unit = self.unit();
        Ok(unit.is_enabled()? || !matches!(&*unit.state()?, "inactive" | "failed"))
    }

    /// Writes the files of the service, whose data directory is in the file system at `mount_point`, on these drives.
    pub(super) fn configure(
        self,
        config: &str,
        mount_point: &Path,
        drives: &[Drive],
    ) -> Result<(), Failure> {
        let drives = serde_json::to_string(drives)?;
        let arguments = ["--path".as_ref(), "--suffix=mount".as_ref(), mount_point.as_os_str()];
        let mount_unit = run("systemd-escape", arguments)?;
        let drop_in = drop_in(&mount_point.to_string_lossy(), mount_unit.trim(), &drives);
        self.unit().set_drop_in(&drop_in)?;
        write(&self.config_file(), config).map_err(cannot("write", &self.config_file()))
    }

    /// The drives that it was configured with, if they were recorded.
    pub(super) fn drives(self) -> Option<Vec<Drive>> {
        let drop_in = self.unit().drop_in()?;
        serde_json::from_str(drop_in.lines().find_map(|line| line.strip_prefix(DRIVES))?).ok()
    }

    /// Starts the service now and at every boot. Returns when the daemon listens.
    pub(super) fn start(self) -> Result<(), Failure> {
        self.unit().enable()?;
        self.unit().start()
    }

    /// Stops the service for good. The configuration of the first one stays, as new disks inherit it.
    pub(super) fn remove(self) -> Result<(), Failure> {
        self.unit().remove()?;
        if self == Self::First { Ok(()) } else { delete(&self.config_file()) }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::First => f.write_str("torusd.service"),
            Self::Added(port) => write!(f, "torusd@{port}.service"),
        }
    }
}

/// Keeps the daemon from using the file system below its mount point.
///
/// With `RequiresMountsFor=`, a disk that is mounted late would not start its daemon (systemd.unit(5), `Requires=`),
/// while a failed `ExecStartPre=` is repeated. A mount with `nofail` is not ordered before `local-fs.target`
/// (systemd.mount(5)), hence `After=`. The `+` runs the check outside of the service's mount namespace
/// (systemd.service(5)). The `StateDirectory=` of `torusd.service` is reset, as it requires the mount of
/// `/var/lib/torus` (systemd.exec(5), "Implicit Dependencies"), which may be the disk that has failed.
fn drop_in(mount_point: &str, mount_unit: &str, drives: &str) -> String {
    // Escapes, specifiers and variables: systemd.service(5), "Command lines".
    let escaped = mount_point.replace('\\', r"\\").replace('"', "\\\"");
    let escaped = escaped.replace('%', "%%").replace('$', "$$");
    format!(
        "# Written by 'torusctl disk'. The daemon waits until its disk is mounted.\n\
         [Unit]\nAfter={mount_unit}\n{DRIVES}{drives}\n\n\
         [Service]\nStateDirectory=\nExecStartPre=+mountpoint \"{escaped}\"\n"
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn a_mount_point_is_one_literal_argument() {
        expect![[r#"
            # Written by 'torusctl disk'. The daemon waits until its disk is mounted.
            [Unit]
            After=srv-a.mount
            X-TorusDrives=[]

            [Service]
            StateDirectory=
            ExecStartPre=+mountpoint "/srv/a \"b\" \\n %%i $${HOME}"
        "#]]
        .assert_eq(&drop_in(r#"/srv/a "b" \n %i ${HOME}"#, "srv-a.mount", "[]"));
    }
}
