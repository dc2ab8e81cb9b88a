//! All operations. A handler takes the parameters and the body. Results of changes are small, as the metadata keeps them.

mod backups;
mod cluster;
mod fills;
mod history;
mod jobs;
mod mirrors;
mod monitoring;
mod peers;
mod receivers;
mod repairs;
mod ring;
mod schedules;
mod snapshots;
mod stores;
mod trash;
mod users;
mod volumes;

use std::sync::LazyLock;
use std::time::Duration;

use crate::operation::Operation;
use crate::reply::Reply;
use crate::wording::reword;

/// How long the program that has a volume open may take for a request.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn all() -> &'static [Operation] {
    static ALL: LazyLock<Vec<Operation>> = LazyLock::new(|| {
        let of_cluster = [monitoring::all, cluster::all, peers::all, ring::all, jobs::all];
        let of_volumes =
            [volumes::all, trash::all, snapshots::all, history::all, repairs::all, schedules::all];
        let of_copies = [stores::all, backups::all, fills::all, mirrors::all];
        let groups = [&of_cluster[..], &of_volumes, &of_copies, &[receivers::all, users::all]];
        groups.concat().into_iter().flat_map(|group| group()).collect()
    });
    &ALL
}

pub(crate) fn named(id: &str) -> Option<&'static Operation> {
    all().iter().find(|it| it.route.id == id)
}

/// The reply of an operation, whose error names fields and routes.
pub(crate) fn in_own_words(reply: Reply, operation: &Operation) -> Reply {
    reply.with_error(|text| reword(text, operation, all()))
}
