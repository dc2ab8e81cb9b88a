//! What the audit trail says about orders.

use futures::future::LocalBoxFuture;

use super::{Answer, BackupRequest};
use crate::{Agent, DayStart, Manifest, Schedule};

impl Agent {
    /// What an order has changed, for the audit trail.
    pub fn describe<'a>(
        &'a self,
        order: &'a BackupRequest,
        answer: &'a Answer,
    ) -> LocalBoxFuture<'a, Option<String>> {
        Box::pin(self.change_of(order, answer))
    }

    #[expect(clippy::too_many_lines, reason = "a table of the orders")]
    async fn change_of(&self, order: &BackupRequest, answer: &Answer) -> Option<String> {
        let backups = match &answer.backups[..] {
            few @ ([_] | [_, _] | [_, _, _]) => {
                format!("backup {}", few.iter().map(Manifest::name).collect::<Vec<_>>().join(", "))
            }
            many => format!("{} backups", many.len()),
        };
        let by_force = |force: &bool| if *force { " by force" } else { "" };
        let copies = |store: &Option<String>| {
            store.as_ref().map_or("snapshots".to_owned(), |it| format!("backups to {it}"))
        };
        let rules = |schedule: &Option<Schedule>, start: &Option<DayStart>| {
            schedule.as_ref().map_or("off".to_owned(), |it| it.text_from(start.as_ref()))
        };
        Some(match order {
            BackupRequest::AddStore { name, settings, .. } => {
                format!("add backup store {name} at {}", settings.url)
            }
            BackupRequest::Repair { volume, .. } => {
                format!("repair volume {}", self.names(&[*volume]).await)
            }
            BackupRequest::ChangeStore { name, .. } => format!("change backup store {name}"),
            BackupRequest::SetStore { name, settings, .. } => {
                format!("change backup store {name} at {}", settings.url)
            }
            BackupRequest::RemoveStore(name) => format!("remove backup store {name}"),
            BackupRequest::SetPassphrase { store, .. } => {
                format!("change the passphrase of backup store {store}")
            }
            BackupRequest::SetSchedule { volumes, store, schedule, day_start } => {
                format!(
                    "set volume {}: {} {}",
                    self.names(volumes).await,
                    copies(store),
                    rules(schedule, day_start)
                )
            }
            BackupRequest::InheritSchedule { volumes, store } => {
                format!("set volume {}: {} default", self.names(volumes).await, copies(store))
            }
            BackupRequest::SetDefault { label, store, schedule, day_start } => {
                let whom =
                    label.as_ref().map_or("the cluster".to_owned(), |it| format!("label {it}"));
                format!(
                    "set the default of {whom}: {} {}",
                    copies(store),
                    rules(schedule, day_start)
                )
            }
            BackupRequest::BackUp { volumes, store, .. } => {
                format!("back up {} to {store}", self.names(volumes).await)
            }
            BackupRequest::Cancel { volume, force } => {
                format!("cancel the jobs of {}{}", self.names(&[*volume]).await, by_force(force))
            }
            BackupRequest::Propose { volume: Some(volume), .. } => {
                format!("give volume {} its first schedules", self.names(&[*volume]).await)
            }
            BackupRequest::List(_)
            | BackupRequest::Measure(_)
            | BackupRequest::Propose { volume: None, .. }
            | BackupRequest::Verify(_)
            | BackupRequest::PlanRestore { .. }
            | BackupRequest::Probe(_)
            | BackupRequest::Prune { is_trial: true, .. } => return None,
            BackupRequest::Delete(choice) | BackupRequest::Prune { choice, .. } => {
                format!("delete {backups} from {}", choice.store)
            }
            BackupRequest::Restore { choice, name: None, .. } => {
                format!("restore {backups} from {}", choice.store)
            }
            BackupRequest::Restore { choice, name: Some(name), .. } => {
                format!("restore {backups} from {} as {name}", choice.store)
            }
            BackupRequest::Import { name, .. } => format!("import volume {name} from an address"),
            BackupRequest::AddMirror { name, store, volumes, .. } => {
                format!("add mirror {name} of {} through {store}", self.names(volumes).await)
            }
            BackupRequest::FollowMirror { name, store } => {
                format!("follow mirror {name} through {store}")
            }
            BackupRequest::Promote { name, force } => {
                format!("promote mirror {name}{}", by_force(force))
            }
            BackupRequest::Demote { name, discard } => {
                format!("demote mirror {name}{}", by_force(discard))
            }
            BackupRequest::RemoveMirror(name) => format!("remove mirror {name}"),
        })
    }
}
