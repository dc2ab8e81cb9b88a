//! Whether the host is shutting down.

use std::path::Path;

use tokio::process::Command;

/// What systemd says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    Running,
    /// Also if one is only scheduled.
    No,
    /// systemd does not answer, as happens while it is busy with a shutdown. Ask again.
    Unknown,
}

/// Asks systemd for the unit that every shutdown starts, and that waits until all services have stopped
/// (`systemd.special(7)`, `shutdown.target`).
///
/// Other signs mislead. `/run/nologin` exists also during the boot, and from five minutes before a scheduled shutdown on
/// (`systemd-user-sessions.service(8)`, `shutdown(8)`); an administrator may create it too (`pam_nologin(8)`).
/// `systemctl is-system-running` says `starting` if the boot was not finished (systemd, `manager_state`).
pub(super) async fn state() -> Shutdown {
    // sd_booted(3)
    if !Path::new("/run/systemd/system").exists() {
        return Shutdown::No;
    }
    parse(&show("ActiveState,Job", "shutdown.target").await)
}

/// Whether systemd waits for this process before it unmounts a file system. It unmounts those of the network when the services
/// that use them have stopped. But what somebody mounted by hand counts as local, which services like this one are
/// ordered after (`systemd.mount(5)`, "Default Dependencies").
pub(super) async fn is_unmounted_after_us(folder: &str) -> bool {
    show("Before", folder).await.split(['=', ' ', '\n']).any(|unit| unit == "local-fs.target")
}

/// Properties of a unit, or of the unit that systemd has for a folder. Empty if systemd does not answer.
async fn show(properties: &str, unit: &str) -> String {
    let arguments = ["show", "--property", properties, "--", unit];
    let output = Command::new("systemctl").args(arguments).output().await;
    output.map_or_else(|_| String::new(), |it| String::from_utf8_lossy(&it.stdout).into_owned())
}

/// The unit is about to start if it has a job, which has a number.
fn parse(properties: &str) -> Shutdown {
    let value = |name| properties.lines().find_map(|line| line.strip_prefix(name));
    let has_job = value("Job=").is_some_and(|job| !matches!(job, "" | "0"));
    match value("ActiveState=") {
        None => Shutdown::Unknown,
        Some("inactive") if !has_job => Shutdown::No,
        Some(_) => Shutdown::Running,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_shuts_down_when_the_target_is_queued() {
        for (properties, expected) in [
            ("ActiveState=inactive\nJob=1234\n", Shutdown::Running),
            ("ActiveState=active\n", Shutdown::Running),
            ("ActiveState=inactive\n", Shutdown::No),
            ("Job=0\nActiveState=inactive\n", Shutdown::No),
            ("Job=\nActiveState=inactive\n", Shutdown::No),
            ("", Shutdown::Unknown),
        ] {
            assert_eq!(parse(properties), expected, "{properties:?}");
        }
    }
}
