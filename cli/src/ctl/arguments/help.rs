//! The help of `torusctl` itself, which lists its commands in groups. clap has headings only for options.

/// The headings, and the commands below each. `client` is the same as `credentials`.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Volumes", &["volume", "snapshot", "backup", "mirror", "kubernetes"]),
    ("Cluster", &["host", "disk", "cluster", "wait", "scrub"]),
    (
        "Monitoring",
        &[
            "status", "console", "health", "space", "top", "iostat", "network", "events", "notify",
            "watch", "login",
        ],
    ),
    ("Security", &["token", "credentials", "authority", "audit"]),
    ("Advanced", &["init", "peer", "ring", "member", "metadata", "recover"]),
    ("Other", &["completion", "version"]),
];

/// Sets the template for the help of the program.
pub(super) fn with_groups(program: clap::Command) -> clap::Command {
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("{heading}:\n");
        for name in names {
            let about = program.find_subcommand(name).and_then(clap::Command::get_about);
            template += &format!("  {name:<11}  {}\n", about.cloned().unwrap_or_default());
        }
        template += "\n";
    }
    program.help_template(template + "Options:\n{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;

    use super::*;
    use crate::ctl::Arguments;

    #[test]
    fn each_command_is_in_a_group() {
        let program = Arguments::command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let grouped = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
        assert_eq!(
            visible.map(clap::Command::get_name).collect::<BTreeSet<_>>(),
            grouped.chain(["client"]).collect()
        );
    }
}
