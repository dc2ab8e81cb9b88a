//! A systemd service of the package, and the file in which a command configures it.

use std::fs;
use std::path::{Path, PathBuf};

use torus_client::Failure;
use torus_host::files::write;

use super::{cannot, delete, output, run};

/// Where systemd finds the units of packages (systemd.unit(5), "Unit File Load Path").
const DIRS: [&str; 4] = [
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/usr/local/lib/systemd/system",
    "/etc/systemd/system",
];

pub(crate) struct Unit {
    name: String,
    drop_in: PathBuf,
}

/// Why this host cannot run a unit of the package, if it cannot.
pub(crate) fn lack_of(unit: &str) -> Option<String> {
    // The test of sd_booted(3).
    if !Path::new("/run/systemd/system").is_dir() {
        return Some("this host does not run systemd".to_owned());
    }
    let is_installed = DIRS.iter().any(|dir| Path::new(dir).join(unit).exists());
    (!is_installed).then(|| format!("the package of Torus with {unit} is not installed"))
}

impl Unit {
    /// `command` is the one that configures it.
    pub(crate) fn new(name: String, command: &str) -> Self {
        let drop_in = format!("/etc/systemd/system/{name}.d/50-torus-{command}.conf").into();
        Self { name, drop_in }
    }

    /// What `systemctl is-active` prints, such as `active` or `inactive`.
    pub(crate) fn state(&self) -> Result<String, Failure> {
        let output = output("systemctl", ["is-active", &self.name])?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    pub(crate) fn is_active(&self) -> Result<bool, Failure> {
        Ok(output("systemctl", ["is-active", &self.name])?.status.success())
    }

    pub(crate) fn is_enabled(&self) -> Result<bool, Failure> {
        Ok(output("systemctl", ["is-enabled", &self.name])?.status.success())
    }

    pub(crate) fn drop_in(&self) -> Option<String> {
        fs::read_to_string(&self.drop_in).ok()
    }

    pub(crate) fn set_drop_in(&self, text: &str) -> Result<(), Failure> {
        write(&self.drop_in, text).map_err(cannot("write", &self.drop_in))
    }

    /// Makes it start at every boot, with its present drop-in.
    pub(crate) fn enable(&self) -> Result<(), Failure> {
        reload()?;
        self.systemctl("enable")
    }

    /// Returns when it is ready. After a failure, systemd goes on trying.
    pub(crate) fn start(&self) -> Result<(), Failure> {
        self.systemctl("start").map_err(|failure| {
            let reason = self.last_error().unwrap_or_else(|| failure.line());
            Failure::failed(format!("{} did not start: {reason}", self.name))
        })
    }

    pub(crate) fn stop(&self) -> Result<(), Failure> {
        self.systemctl("stop")
    }

    /// Stops it for good.
    pub(crate) fn remove(&self) -> Result<(), Failure> {
        self.stop()?;
        self.systemctl("disable")?;
        delete(&self.drop_in)?;
        reload()
    }

    /// The error that its program printed when it ended just now.
    fn last_error(&self) -> Option<String> {
        let unit = format!("_SYSTEMD_UNIT={}", self.name);
        run("journalctl", ["--sync"]).ok()?;
        let log = run("journalctl", [&unit, "--since=-10s", "--output=cat", "--quiet"]).ok()?;
        log.lines().rev().find_map(|line| line.strip_prefix("error: ")).map(str::to_owned)
    }

    fn systemctl(&self, verb: &str) -> Result<(), Failure> {
        run("systemctl", [verb, &self.name]).map(drop)
    }
}

/// Makes systemd read the units and `/etc/fstab` again.
pub(crate) fn reload() -> Result<(), Failure> {
    run("systemctl", ["daemon-reload"]).map(drop)
}
