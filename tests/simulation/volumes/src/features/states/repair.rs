//! Does what `status` advises for damaged volumes, until all are healthy.

use std::collections::BTreeSet;

use torus_backup::BackupRequest;
use torus_health::Cause;
use torus_metadata::{Command, SnapshotId, Volume};
use torus_volume::PAGE;

use super::Court;
use super::trial::{PAGES, Subject, has_lost_map, in_time, lost_pages};
use crate::features::{Checked, line, persist, require};

impl Court {
    pub(super) async fn mend_all(&self) -> Checked {
        for subject in self.subjects() {
            self.repair(&subject)
                .await
                .map_err(|why| format!("the repair of {}: {why}", subject.name))?;
        }
        self.try_all().await.map_err(|why| format!("after the repairs, {why}"))?;
        self.settle().await;
        for subject in self.subjects().iter().rev() {
            self.give_up_rest(subject)
                .await
                .map_err(|why| format!("mending {}: {why}", subject.name))?;
        }
        Ok(())
    }

    /// Exactly the ranges without a backup must be left.
    async fn repair(&self, subject: &Subject) -> Checked {
        let (before, verdict) = self.claim(subject).await?;
        let is_whole = before.census().is_none_or(|it| it.lost == 0);
        if is_whole || before.trashed.is_some() || verdict.causes.iter().any(Cause::stops_work) {
            return Ok(());
        }
        let program = self.cluster.client(1);
        let checker = self.checker(&program);
        let poll = checker.poll_peers().await.map_err(line)?;
        let mut family = checker.family(subject.id).ok_or("it is gone")?;
        let count = checker.count(&poll, &mut family).await.map_err(line)?.ok_or("it is gone")?;
        let is_used =
            self.chance.percent(50) && before.windows.is_empty() && !has_lost_map(&before);
        let open = if is_used { Some(in_time(program.open(&subject.name)).await?) } else { None };
        let answer = self
            .site
            .order(&BackupRequest::Repair { volume: subject.id, lost: count.lost.to_bytes() })
            .await?;
        self.settle().await;
        if let Some(open) = open {
            in_time(open.close()).await?;
        }
        let (after, _) = self.claim(subject).await?;
        if answer.bytes > 0 {
            self.sometimes("a repair has fetched data");
            after.loss().inspect(|_| self.sometimes("a repair has left a loss"));
        }
        let (expected, left) = (without_backup(&before), all_lost(&after));
        let lacks_map = has_lost_map(&before)
            || before
                .parent
                .and_then(|it| checker.family(it.volume))
                .is_some_and(|it| has_lost_map(it.volume()));
        let is_right = left == expected || (lacks_map && left.is_subset(&all_lost(&before)));
        require(is_right, format!("{:?} has become {:?}", before.loss(), after.loss()))
    }

    /// Overwrites the volume and deletes its snapshots, which must end the alarm. Then deletes it, for the sake of its parent.
    async fn give_up_rest(&self, subject: &Subject) -> Checked {
        let (volume, verdict) = self.claim(subject).await?;
        let is_hopeless = has_lost_map(&volume)
            || volume.trashed.is_some()
            || verdict.causes.iter().any(Cause::stops_work);
        if has_lost_map(&volume) {
            self.sometimes("a map was lost");
        }
        if !is_hopeless && volume.census().is_some_and(|it| it.lost != 0) {
            for snapshot in volume.snapshots.iter().map(|it| it.id) {
                self.site
                    .execute(Command::DeleteSnapshot { volume: volume.id, snapshot, force: true })
                    .await?;
            }
            let client = self.cluster.client(0);
            let open = in_time(client.open(&subject.name)).await?;
            in_time(subject.rewrite(&open, 0..PAGES)).await?;
            in_time(open.close()).await?;
        }
        if !is_hopeless {
            persist("healing", async || {
                let (now, verdict) = self.claim(subject).await?;
                if now.loss().is_some_and(|it| it.parts.is_empty()) {
                    self.sometimes("a log was cut");
                    self.site.execute(Command::AcknowledgeLoss(now.id)).await?;
                }
                // The lost disks were not replaced, and a damaged block of the map may stay in use.
                let is_short = verdict
                    .causes
                    .iter()
                    .any(|it| matches!(it, Cause::Shortage(_) | Cause::Unsound))
                    || now.parent.is_some();
                require(
                    verdict.causes.is_empty() || is_short && !verdict.state().is_critical(),
                    format!("{verdict:?} with {:?}", now.findings),
                )
            })
            .await?;
        }
        self.site.delete(&subject.name).await
    }
}

type Pages = BTreeSet<(Option<SnapshotId>, u64)>;

fn all_lost(volume: &Volume) -> Pages {
    let maps = volume.snapshots.iter().map(|it| Some(it.id)).chain([None]);
    maps.flat_map(|of| lost_pages(volume, of).into_iter().map(move |page| (of, page))).collect()
}

fn without_backup(volume: &Volume) -> Pages {
    let mut pages = all_lost(volume);
    for part in volume.loss().iter().flat_map(|loss| &loss.parts) {
        for range in part.ranges.iter().filter(|range| !range.backups.is_empty()) {
            pages.retain(|(of, page)| {
                *of != part.snapshot || !range.span.contains(&(page * u64::from(PAGE)))
            });
        }
    }
    pages
}
