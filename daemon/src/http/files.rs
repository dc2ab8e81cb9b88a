//! The files of the console, which are built into the program.

macro_rules! files {
    ($($name:literal)*) => {
        &[$((concat!("/", $name), include_str!(concat!("../../console/", $name)))),*]
    };
}

/// The path and the text of each.
pub(super) const ALL: &[(&str, &str)] = files![
    "page.css" "page.js"
    "actions.js" "activity.js" "address.js" "api.js" "backups.js" "chart.js" "dialog.js" "dom.js" "fields.js"
    "format.js" "guides.js" "history.js" "hosts.js" "map.js" "next.js" "overview.js" "problems.js" "search.js"
    "session.js" "settings.js" "table.js" "timeline.js" "usage.js" "volume.js" "volumes.js" "widgets.js"
    "actions/backups.js" "actions/cluster.js" "actions/hosts.js" "actions/mirrors.js" "actions/receivers.js"
    "actions/schedules.js" "actions/settings.js" "actions/stores.js" "actions/users.js"
];

pub(super) const PAGE: &str = include_str!("../../console/page.html");
