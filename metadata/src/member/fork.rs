//! What happens when two generations of a cluster meet.
//!
//! The later one goes on, and a member of the former one first tells it what it has missed. There is one exception: if the
//! former group has worked ever since `recover` took it for lost, that was a mistake, and the later one stops.
//! The same goes for two members that were both recovered.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::core::Core;
use super::{FormerGeneration, MemberState};
use crate::client::Client;
use crate::client::admin::AdminClient;
use crate::model::{Applied, Command, FeatureLevel, LaterChanges, Outcome};
use crate::now_ms;
use crate::rpc::admin::GroupStatus;
use crate::service::MetadataService;

/// The pause between two searches for the former group.
const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster at {address} continues as generation {present} from older metadata than this \
     daemon has from generation {own}, so it lacks {later}; to keep those, stop all daemons, run \
     'torusctl recover' here, and let the others join; that loses what was changed in generation \
     {present}; to give them up instead, move {} away and restart the daemon with --join {address}",
    .dir.display()
)]
struct HasLaterChanges {
    own: u64,
    present: u64,
    address: String,
    dir: PathBuf,
    later: LaterChanges,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "this metadata was recovered although its cluster never stopped working, and still runs at \
     {address}; move {} away and restart the daemon with --join {address}: it becomes a new member \
     and keeps its blocks; what was changed through this daemon since the recovery is lost",
    .dir.display()
)]
struct RecoveredByMistake {
    address: String,
    dir: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the daemon at {address} was recovered after this one, and runs as the same cluster; move {} \
     away and restart this daemon with --join {address}: it becomes a new member and keeps its \
     blocks, but what was changed through it since its recovery is lost; to keep that instead, let \
     the other daemon join this one in the same way",
    .dir.display()
)]
struct RecoveredTwice {
    address: String,
    dir: PathBuf,
}

/// Why this member must stop, if one of the `others` is in a later generation.
pub(super) async fn superseded(
    core: &Core,
    others: &[(String, GroupStatus)],
) -> Option<Arc<dyn Error + Send + Sync>> {
    // A new member does not know its generation yet.
    let status = core.status().ok().filter(|status| status.global.is_some())?;
    // This member may have been restarted, while the rest of its group went on.
    let group = || others.iter().map(|(_, other)| other).chain([&status]);
    let is_later = |found: &GroupStatus| {
        found.generation > status.generation && !group().any(|it| it.has_outlived(found))
    };
    let (address, found) = others.iter().find(|(_, found)| is_later(found))?;
    let later = report(core, address, found).await?;
    let own = status.generation;
    let present = found.generation;
    let address = address.clone();
    let dir = core.options.dir.clone();
    Some(match later.is_empty() {
        true => Arc::new(FormerGeneration { own, present, address, dir }),
        false => Arc::new(HasLaterChanges { own, present, address, dir, later }),
    })
}

/// Tells the later generation what this member knows. `None` if that does not answer: nobody must be told to discard
/// metadata before it was compared.
async fn report(core: &Core, address: &str, found: &GroupStatus) -> Option<LaterChanges> {
    if found.level < FeatureLevel::ADMISSION {
        return Some(LaterChanges::default());
    }
    let former = core.replica.read().state.as_former(core.options.address.clone(), now_ms());
    let cluster = Client::over(core.tuning.dial.clone(), [address.to_owned()]);
    match cluster.execute(Command::ReportFormerState(Box::new(former))).await {
        Ok(Applied { outcome: Outcome::LaterChanges(later), .. }) => Some(later),
        Ok(_) | Err(crate::Error::Refused(_)) => Some(LaterChanges::default()),
        Err(error) => {
            tracing::warn!(%error, "cannot compare the metadata with that of a later generation");
            None
        }
    }
}

/// Stops this member if the group that `recover` has given up proves to be alive, or was recovered too.
pub(super) async fn watch_former_group(core: Arc<Core>) {
    loop {
        for address in missing_members(&core) {
            let found = AdminClient::probe(&core.tuning.dial, &address).await;
            let (Some(Ok(found)), Ok(own)) = (found, core.status()) else { continue };
            let dir = core.options.dir.clone();
            let reason: Arc<dyn Error + Send + Sync> = if found.has_outlived(&own) {
                Arc::new(RecoveredByMistake { address, dir })
            } else if found.has_replaced(&own) {
                Arc::new(RecoveredTwice { address, dir })
            } else {
                continue;
            };
            return core.set_state(MemberState::Failed(reason));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The members that were given up, and have neither joined again nor been removed.
fn missing_members(core: &Core) -> Vec<String> {
    let state = &core.replica.read().state;
    let given_up = state.fork().into_iter().flat_map(|fork| &fork.given_up);
    let is_missing = |address: &&String| {
        state.peers().values().any(|peer| peer.address == **address && peer.node.is_none())
    };
    given_up.filter(is_missing).cloned().collect()
}
