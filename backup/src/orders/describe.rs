//! What an order would change: the audit trail says that before the work begins, and it decides who may give the order.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use torus_metadata_core::Privilege;

use super::{Answer, BackupRequest};
use crate::error::Result;
use crate::{Agent, DayStart, Manifest, Schedule, Secret};

/// What an order would do.
pub struct Intent {
    /// At least what the order [needs](BackupRequest::needs) by itself.
    pub needs: Privilege,
    /// For the audit trail. `None` if it only reads.
    pub change: Option<String>,
}

impl Agent {
    /// Looks up the backups that an order names. Changes nothing.
    pub fn intent<'a>(&'a self, order: &'a BackupRequest) -> LocalBoxFuture<'a, Result<Intent>> {
        Box::pin(async move {
            let named = match order {
                BackupRequest::Delete(choice) => {
                    choice.check_exact()?;
                    self.list(choice).await?.answer
                }
                BackupRequest::Prune { choice, keep, is_trial: false } => {
                    self.prune(choice, keep.as_ref(), true).await?
                }
                BackupRequest::Restore { choice, name, .. } => {
                    self.plan_restore(choice, name.as_deref()).await?.1
                }
                _ => Answer::default(),
            };
            let deletes = matches!(order, BackupRequest::Delete(_) | BackupRequest::Prune { .. });
            let is_foreign = named.backups.iter().any(|it| it.cluster != self.global.cluster);
            let needs = if deletes && is_foreign { Privilege::Admin } else { order.needs() };
            Ok(Intent { needs, change: self.describe(order, &named).await })
        })
    }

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
            [] => "backups".to_owned(),
            many => {
                let names: Vec<_> = many.iter().map(Manifest::name).collect();
                format!("{} backups ({})", many.len(), names.join(", "))
            }
        };
        let new_keys =
            |it: &Secret| if it.s3.is_some() || it.ssh.is_some() { " with new keys" } else { "" };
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
            BackupRequest::ChangeStore { name, secret, .. } => {
                format!("change backup store {name}{}", new_keys(secret))
            }
            BackupRequest::SetStore { name, settings, secret } => {
                let lock = settings
                    .lock_for_ms
                    .map_or("off".to_owned(), |ms| format!("{:?}", Duration::from_millis(ms)));
                let append_only = if settings.is_append_only { "on" } else { "off" };
                format!(
                    "change backup store {name} at {}{}: lock-for {lock}, append-only {append_only}",
                    settings.url,
                    new_keys(secret)
                )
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
            | BackupRequest::Traffic(..)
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
