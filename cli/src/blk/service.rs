//! The service `torusblk@VOLUME`, which attaches a volume at boot.

use std::env;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use torus_client::address::Address;
use torus_client::{Code, Failure};
use torus_metadata::Volume;

use crate::system::cannot;
use crate::system::unit::{Unit, lack_of};

/// Its `EnvironmentFile=`.
pub(super) const ENVIRONMENT: &str = "/etc/default/torus";

pub(super) fn check_installed() -> Result<(), Failure> {
    lack_of("torusblk@.service").map_or(Ok(()), |why| {
        Err(Failure::failed(format!("a service mounts the volume at boot, and {why}"))
            .with_hint("use 'torusblk attach' instead"))
    })
}

/// Sets the variables of the service, so that what works now also works at boot. It must be called before threads start.
pub(super) fn adopt_environment() -> Result<(), Failure> {
    let text = match fs::read_to_string(ENVIRONMENT) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.map_err(cannot("read", Path::new(ENVIRONMENT)))?,
    };
    let own = env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"TORUS_"));
    // SAFETY: no other thread reads the environment yet.
    own.for_each(|(name, _)| unsafe { env::remove_var(name) });
    // SAFETY: as above.
    variables(&text).for_each(|(name, value)| unsafe { env::set_var(name, value) });
    Ok(())
}

/// Those of Torus that have a value, which may be in quotes (systemd.exec(5), `EnvironmentFile=`).
fn variables(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let all = text.lines().filter_map(|line| line.split_once('=')).map(|(name, value)| {
        let value = value.trim();
        let quoted =
            ['"', '\''].into_iter().find_map(|it| value.strip_prefix(it)?.strip_suffix(it));
        (name.trim(), quoted.unwrap_or(value))
    });
    all.filter(|(name, value)| name.starts_with("TORUS_") && !value.is_empty())
}

/// The service cannot ask for a passphrase.
pub(super) fn check_key(volume: &Volume) -> Result<(), Failure> {
    let is_set = |name| env::var_os(name).is_some();
    if volume.key.is_none() || is_set("TORUS_KEY_FILE") || is_set("TORUS_KEY_COMMAND") {
        return Ok(());
    }
    Err(Failure::new(Code::WrongState, format!("volume {} needs its key at boot", volume.name))
        .with_hint(format!("set TORUS_KEY_FILE or TORUS_KEY_COMMAND in {ENVIRONMENT}")))
}

pub(super) fn of(volume: &str) -> Unit {
    Unit::new(format!("torusblk@{volume}.service"), "mount")
}

/// The service gets the addresses of these daemons, as the disk of the local one may be dead at a later boot. The environment
/// file overrides them (systemd.exec(5)).
pub(super) fn drop_in(daemons: &[Address]) -> String {
    let list = Vec::from_iter(daemons.iter().map(Address::as_str)).join(",").replace('%', "%%");
    format!("# Written by 'torusblk mount'.\n[Service]\nEnvironment=TORUS_CLUSTER={list}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_is_read_as_systemd_reads_it() {
        let text = "#TORUS_A=1\r\n TORUS_B = \"a b\" \r\nTORUS_C='x=1'\nTORUS_D=\nLANG=C\n";
        assert_eq!(Vec::from_iter(variables(text)), [("TORUS_B", "a b"), ("TORUS_C", "x=1")]);
    }
}
