//! What a tenant does with its volume within one cluster.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_blockstore::{BlockStore, VolumeId};
use torus_metadata::{Command, Queries, Snapshot, SpanLog, VolumeSetting};

use super::history::{Content, History};
use super::site::take_snapshot;
use super::tenant::{REQUEST_TIMEOUT, Retired, Session, Tenant, read_once};
use super::{Checked, FeatureBug, PAGES, line, persist, require};
use crate::history::clone_as_of;
use crate::wall;

impl Tenant<'_> {
    pub(super) async fn step(&mut self) -> Checked {
        let (step, host) = (self.chance.within(0..20), usize::from(self.chance.percent(50)));
        self.world.context.trace.note("step", &[self.host(0).into(), step]);
        let is_store_safe = !self.world.outside.loses_data;
        match step {
            0 => self.set_limit().await,
            1 => self.kill_a_client(host).await,
            2 => self.evict(host).await,
            3 => self.restore_snapshot(host).await,
            4 | 5 => self.clone_and_delete().await,
            6 => self.delete_what_can_be_deleted().await,
            7 if self.mirror.is_none() => self.retire().await,
            8 | 9 => self.set_schedules(Some("2s:2")).await,
            10 => self.back_up_and_prune().await,
            11 if is_store_safe => self.fill_a_copy().await,
            12..=14 if is_store_safe => self.use_mirror().await,
            15 => self.close().await,
            16..=18 if self.world.context.swarm.histories.is_some() => self.clone_past(host).await,
            _ => {
                let [one, other] = [self.some_page(), self.some_page()];
                self.write(host, one.min(other)..one.max(other) + 1).await
            }
        }
    }

    pub(super) async fn finish(&mut self) -> Checked {
        for (volume, content) in std::mem::take(&mut self.trashed) {
            if self.is_purged(volume).await? {
                continue;
            }
            let name = format!("back-{}", self.unique());
            let back =
                self.site.execute(Command::UndeleteVolume { volume, name: name.clone() }).await;
            if back.is_err() && self.is_purged(volume).await? {
                continue;
            }
            back.map_err(|error| format!("a deleted clone cannot be brought back: {error}"))?;
            let found = persist("reading a clone", async || {
                read_once(self.site, self.host(0), &name).await
            })
            .await?;
            require(found == content, format!("{name} has changed in the trash"))?;
            self.note("a deleted clone was brought back");
            self.site.delete(&name).await?;
        }
        self.remove_mirror().await?;
        self.set_schedules(None).await?;
        // A snapshot that alone has these pages.
        self.some_snapshot().await?;
        self.write(0, 0..PAGES).await?;
        self.verify(1).await?;
        self.close().await
    }

    /// Whether a deleted clone has left the trash early. It must if it has blocks on a full peer, and may only if a peer is small.
    async fn is_purged(&self, volume: VolumeId) -> Checked<bool> {
        let is_purged = persist("making room", async || {
            let is_purged = self.site.tables.0.volumes().await.map_err(line)?.is_deleted(volume);
            let mut running = self.site.cluster.nodes.iter().filter_map(|node| node.incarnation());
            let takes_room = running.any(|node| {
                let mut blocks = node.store().list(None, usize::MAX).into_iter();
                node.usage().is_full() && blocks.any(|(block, _)| block.volume == volume)
            });
            require(is_purged || !takes_room, "a full peer keeps a deleted clone")
                .map(|()| is_purged)
        })
        .await?;
        if is_purged {
            require(self.world.context.swarm.full, "a deleted clone was purged without need")?;
            self.note("a deleted clone was purged to make room");
        }
        Ok(is_purged)
    }

    async fn set_limit(&self) -> Checked {
        let settings = vec![VolumeSetting::Iops(*self.chance.pick(&[0, 20]))];
        self.site
            .execute(Command::ChangeVolume { volume: self.volume().await?.id, settings })
            .await
            .map(drop)
    }

    /// A client dies while its write waits for the lock, and its successor on the other host writes the same page.
    async fn kill_a_client(&mut self, host: usize) -> Checked {
        self.verify(host).await?;
        self.verify(1 - host).await?;
        let Some(session) = self.sessions[host].take() else { return Ok(()) };
        let (at, number, mut content) = (self.some_page(), self.unique(), self.history.newest());
        content[at] = number;
        self.history.add(content);
        let mut write = Box::pin(session.write(at, number, true));
        let waits = timeout(Duration::from_millis(1), &mut write).await.is_err();
        // The front end drops the requests of a closed connection.
        let is_completed =
            self.world.context.feature_bug.get() == Some(&FeatureBug::DeadClientWrites);
        let write = (waits && is_completed).then_some(write);
        // If it has reached the volume, it comes before the next handover.
        sleep(Duration::from_secs(1)).await;
        self.write(1 - host, at..at + 1).await?;
        if let Some(write) = write {
            let _ = write.await;
        }
        self.note("the write of a dead client was dropped");
        self.verify(1 - host).await
    }

    async fn evict(&mut self, host: usize) -> Checked {
        self.verify(host).await?;
        self.verify(1 - host).await?;
        let (volume, former) = (self.volume().await?, std::mem::take(&mut self.sessions));
        self.site.execute(Command::EvictWriter { volume: volume.id, epoch: volume.epoch }).await?;
        self.check_shut_out(former).await
    }

    /// Restores a snapshot while a client has handed the volume over.
    async fn restore_snapshot(&mut self, host: usize) -> Checked {
        let Some((snapshot, content)) = self.some_snapshot().await? else { return Ok(()) };
        self.verify(host).await?;
        self.verify(1 - host).await?;
        if let Some(holder) = self.sessions[1 - host].take() {
            // If it cannot be closed, the restore may fail.
            let _ = holder.close().await;
        }
        let former = std::mem::take(&mut self.sessions);
        let admin = self.site.cluster.maintainer(self.host(0));
        self.history.add(content);
        if matches!(
            timeout(Duration::from_secs(60), admin.restore(&self.name, &snapshot.name)).await,
            Ok(Ok(()))
        ) {
            self.history.settle(content, self.now_ms());
            return self.check_shut_out(former).await;
        }
        drop((admin, former));
        self.verify(0).await
    }

    /// Once a new client has opened the volume, the former ones must not write to it.
    async fn check_shut_out(&mut self, former: [Option<Session>; 2]) -> Checked {
        self.verify(0).await?;
        for session in former.into_iter().flatten() {
            let written = session.write(0, self.unique(), true).await;
            require(
                written.is_err(),
                format!("a client of {} goes on after a restore or an eviction", self.name),
            )?;
            self.note("a shared client was shut out");
        }
        self.verify(0).await
    }

    /// Any snapshot of the volume, also a new one, with its checked content. `None` after a fault, or if it has expired.
    async fn some_snapshot(&self) -> Checked<Option<(Snapshot, Content)>> {
        let volume = self.volume().await?;
        if volume.listed_snapshots().next().is_none() || self.chance.percent(20) {
            let (admin, name) =
                (self.site.cluster.maintainer(self.host(0)), format!("own-{}", self.unique()));
            let _ = timeout(
                Duration::from_secs(60),
                take_snapshot(&admin, &volume, &name, self.now_ms()),
            )
            .await;
        }
        let mut snapshots = self.volume().await?.snapshots;
        snapshots.retain(|it| !it.is_retired && it.point().is_none());
        let Some(snapshot) = (!snapshots.is_empty()).then(|| self.chance.pick(&snapshots).clone())
        else {
            return Ok(None);
        };
        let name = format!("{}@{}", self.name, snapshot.name);
        let Ok(content) = read_once(self.site, self.host(0), &name).await else { return Ok(None) };
        self.history.check_copy(&name, &content, 0..PAGES, snapshot.created_ms)?;
        Ok(Some((snapshot, content)))
    }

    /// Returns the name and the content of a new clone.
    async fn some_clone(&self) -> Checked<Option<(String, Content)>> {
        let Some((snapshot, content)) = self.some_snapshot().await? else { return Ok(None) };
        let name = format!("clone-{}", self.unique());
        let clone = Command::CloneVolume {
            volume: self.volume().await?.id,
            snapshot: snapshot.id,
            name: name.clone(),
        };
        Ok(self.site.execute(clone).await.ok().map(|_| (name, content)))
    }

    async fn clone_and_delete(&mut self) -> Checked {
        let Some((name, content)) = self.some_clone().await? else { return Ok(()) };
        if self.chance.percent(50) {
            // It gets blocks of its own, with the same content. A fault may end that early.
            let _ = self.rewrite(&name, &content).await;
        }
        let volume = self.site.volume(&name).await?.id;
        persist("deleting a clone", async || {
            self.site
                .execute(Command::TrashVolume { volume, force: false, now_ms: self.now_ms() })
                .await
        })
        .await?;
        self.trashed.push((volume, content));
        Ok(())
    }

    /// Overwrites a page, and lets the peers clone the volume as it was before that.
    async fn clone_past(&mut self, host: usize) -> Checked {
        self.verify(host).await?;
        let (content, second, at) =
            (self.history.newest(), wall::now_ms() / 1000 + 1, self.some_page());
        sleep(Duration::from_secs(1)).await;
        self.write(host, at..at + 1).await?;
        let (admin, point) = (self.site.cluster.maintainer(self.host(0)), Snapshot::POINT);
        // The point may also come by itself.
        let _ =
            timeout(REQUEST_TIMEOUT, take_snapshot(&admin, &self.volume().await?, point, 0)).await;
        let (volume, name) = (self.volume().await?, format!("past-{}", self.unique()));
        if volume.span_at(second).is_none_or(|it| it.log == SpanLog::Open) {
            return Ok(());
        }
        let cloned = self.site.execute(clone_as_of(&volume, second, &name)).await;
        // The history may have expired or given way. A point without its log may have writes of its own second.
        let may_have_write = match self.volume().await?.span_at(second) {
            None if cloned.is_err() => return Ok(()),
            span => span.is_none_or(|it| it.log == SpanLog::GivenUp),
        };
        cloned?;
        let found = persist("a replay", async || match self.site.volume(&name).await {
            Ok(_) => read_once(self.site, self.host(0), &name).await.map(Some),
            Err(_) => Ok(None),
        });
        let Some(found) = found.await? else {
            return require(self.world.context.swarm.full, format!("{name} could not be made"));
        };
        let is_right = found == content || (may_have_write && found == self.history.newest());
        require(is_right, format!("{name} has {found:?}, not {content:?}"))?;
        self.note("the peers have made a clone from a history");
        self.site.delete(&name).await
    }

    async fn rewrite(&self, name: &str, content: &Content) -> Checked {
        let session = Session::open(self.site, self.host(0), name).await?;
        for (at, number) in content.iter().enumerate() {
            session.write(at, *number, false).await?;
        }
        session.close().await
    }

    /// An admin follows the advice of all errors, on both sites. Only what belongs to a mirror must stay.
    async fn delete_what_can_be_deleted(&self) -> Checked {
        for site in &self.world.sites {
            let Ok(found) = site.volume(&self.name).await else { continue };
            let volume = found.id;
            for snapshot in found.snapshots.iter().map(|it| it.id) {
                let _ = site
                    .execute(Command::ProtectSnapshot { volume, snapshot, is_protected: false })
                    .await;
                let _ = site.execute(Command::RetireSnapshot { volume, snapshot }).await;
            }
            if self.mirror.is_some() {
                let deleted =
                    site.execute(Command::TrashVolume { volume, force: true, now_ms: 0 }).await;
                require(deleted.is_err(), format!("{} was deleted from its mirror", self.name))?;
            }
        }
        Ok(())
    }

    /// Deletes the volume while a clone needs it, and goes on with a new one.
    async fn retire(&mut self) -> Checked {
        if self.some_clone().await?.is_none() {
            return Ok(());
        }
        self.close().await?;
        let volume = self.volume().await?.id;
        let retire = Command::RetireVolume { volume, kept: [].into(), now_ms: self.now_ms() };
        persist("deleting a volume", async || self.site.execute(retire.clone()).await).await?;
        self.wait_for_jobs(self.site, volume).await?;
        let backups = self.backups().await?.iter().map(torus_backup::Manifest::name).collect();
        let history = std::mem::replace(&mut self.history, History::new());
        self.retired.push(Retired { name: self.name.clone(), history, backups });
        self.note("a volume was deleted with its clone left");
        self.create_volume().await
    }
}
