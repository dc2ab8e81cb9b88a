//! What a tenant does with the backup store: schedules, backups, restores, imports and mirrors.

use torus_backup::{BackupRequest, Choice, Job, Manifest, Mirror, Role, Schedule};
use torus_blockstore::VolumeId;
use torus_metadata::{Command, Feed};
use torus_volume::PAGE;

use super::history::{Content, History};
use super::site::Site;
use super::tenant::{Session, Tenant, page, read_once};
use super::{Checked, PAGES, STORE, line, persist, require};

/// A block a second.
const FILL_RATE: u64 = 64 << 10;

pub(super) fn choice(names: Vec<String>) -> Choice {
    Choice { store: STORE.to_owned(), names, origin: None }
}

/// All backups in the store.
pub(super) async fn all_backups(site: &Site) -> Checked<Vec<Manifest>> {
    Ok(persist("listing the backups", async || {
        site.order(&BackupRequest::List(choice(Vec::new()))).await
    })
    .await?
    .backups)
}

async fn mirror_at(site: &Site, name: &str) -> Option<Mirror> {
    site.tables.get::<Mirror>(name).await.ok()?.map(|row| row.value)
}

async fn has_role(site: &Site, name: &str, role: Role) -> bool {
    mirror_at(site, name).await.is_some_and(|mirror| mirror.role == role)
}

impl Tenant<'_> {
    pub(super) async fn set_schedules(&self, schedule: Option<&str>) -> Checked {
        let schedule: Option<Schedule> = schedule.map(str::parse).transpose().map_err(line)?;
        for store in [None, Some(STORE.to_owned())] {
            let order = BackupRequest::SetSchedule {
                volumes: vec![self.volume().await?.id],
                store,
                schedule: schedule.clone(),
                day_start: None,
            };
            persist("setting a schedule", async || self.site.order(&order).await).await?;
        }
        Ok(())
    }

    pub(super) async fn back_up_and_prune(&self) -> Checked {
        let (volumes, is_full) = (vec![self.volume().await?.id], self.chance.percent(20));
        let keep = Some("1s:2".parse().map_err(line)?);
        // Faults may make these fail. The audit checks what they leave.
        let _ = self
            .site
            .order(&BackupRequest::BackUp { volumes, store: STORE.to_owned(), is_full })
            .await;
        let _ = self
            .site
            .order(&BackupRequest::Prune {
                choice: choice(vec![self.name.clone()]),
                keep,
                is_trial: false,
            })
            .await;
        Ok(())
    }

    pub(super) async fn backups(&self) -> Checked<Vec<Manifest>> {
        let mut backups = all_backups(self.site).await?;
        backups.retain(|it| it.volume.name == self.name);
        Ok(backups)
    }

    pub(super) async fn wait_for_jobs(&self, site: &Site, volume: VolumeId) -> Checked {
        persist("a job", async || {
            let jobs = site.tables.all::<Job>().await.map_err(line)?;
            let job = jobs.iter().find(|it| it.value.volumes.contains(&volume));
            job.map_or(Ok(()), |job| Err(format!("{:?}", job.value)))
        })
        .await
    }

    /// Restores the newest backup or imports an image, on either site, and overwrites half of it meanwhile.
    pub(super) async fn fill_a_copy(&self) -> Checked {
        let (site, name) = (self.chance.pick(&self.world.sites), format!("copy-{}", self.unique()));
        let mut image = History::new();
        let (order, history) = if self.chance.percent(70) && !self.backups().await?.is_empty() {
            let choice = choice(vec![self.name.clone()]);
            (
                BackupRequest::Restore { choice, name: Some(name.clone()), rate: FILL_RATE },
                &self.history,
            )
        } else {
            let (content, url): (Content, _) =
                (std::array::from_fn(|_| self.unique()), format!("http://images/{name}"));
            self.world.outside.add_image(&url, content.map(page).concat().into());
            image.settle(content, 0);
            let size = PAGES as u64 * u64::from(PAGE);
            (
                BackupRequest::Import {
                    url,
                    name: name.clone(),
                    size,
                    spec: None,
                    rate: FILL_RATE,
                    compress: None,
                },
                &image,
            )
        };
        site.order_until("a restore or import", &order, async || site.volume(&name).await.is_ok())
            .await?;
        let number = self.unique();
        persist("writing to a copy", async || {
            let session = Session::open(site, self.host(0), &name).await?;
            for at in PAGES / 2..PAGES {
                session.write(at, number, at + 1 == PAGES).await?;
            }
            session.close().await
        })
        .await?;
        let volume = site.volume(&name).await?;
        if matches!(volume.feed, Some(Feed::Filling { .. })) {
            self.note("a copy was overwritten while it was filled");
        }
        self.wait_for_jobs(site, volume.id).await?;
        let found =
            persist("reading a copy", async || read_once(site, self.host(1), &name).await).await?;
        require(
            found[PAGES / 2..] == [number; PAGES / 2],
            format!("{name} has lost its writes: {found:?}"),
        )?;
        history.check_copy(&name, &found, 0..PAGES / 2, 1)?;
        site.delete(&name).await
    }

    pub(super) async fn use_mirror(&mut self) -> Checked {
        let Some(name) = self.mirror.clone() else { return self.add_mirror().await };
        self.check_standby(&name).await?;
        match self.chance.within(0..4) {
            0 => return self.remove_mirror().await,
            1 => self.promote_by_force(&name).await?,
            _ => self.change_sides(&name, 1).await?,
        }
        self.write(0, 0..self.some_page() + 1).await?;
        self.change_sides(&name, 0).await
    }

    async fn add_mirror(&mut self) -> Checked {
        let ([first, second], name) = (&self.world.sites, format!("mirror-{}", self.unique()));
        let (volumes, store) = (vec![self.volume().await?.id], STORE.to_owned());
        let add = BackupRequest::AddMirror {
            name: name.clone(),
            store: store.clone(),
            volumes,
            every_ms: 4000,
        };
        first
            .order_until("adding a mirror", &add, async || mirror_at(first, &name).await.is_some())
            .await?;
        let follow = BackupRequest::FollowMirror { name: name.clone(), store };
        second
            .order_until("following a mirror", &follow, async || {
                mirror_at(second, &name).await.is_some()
            })
            .await?;
        self.mirror = Some(name);
        Ok(())
    }

    /// Waits until the second site has a copy from now on, and checks it.
    async fn check_standby(&self, name: &str) -> Checked {
        let (site, since_ms) = (&self.world.sites[1], self.now_ms());
        let (found, at_ms) = persist(&format!("the next copy of {name}"), async || {
            let job = site.tables.get::<Job>(&Mirror::job_key(name)).await.map_err(line)?;
            let point = mirror_at(site, name)
                .await
                .and_then(|it| it.common)
                .filter(|it| it.at_ms >= since_ms);
            let point =
                point.ok_or_else(|| format!("{:?}", job.and_then(|it| it.value.failure)))?;
            let snapshot = format!("{}@{}{}", self.name, Mirror::prefix(name), point.name);
            Ok((read_once(site, self.host(0), &snapshot).await?, point.at_ms))
        })
        .await?;
        self.history.check_copy(name, &found, 0..PAGES, at_ms)
    }

    /// Moves the volume to a site without losing a write.
    async fn change_sides(&mut self, name: &str, to: usize) -> Checked {
        let (old, new) = (&self.world.sites[1 - to], &self.world.sites[to]);
        self.close().await?;
        let demote = BackupRequest::Demote { name: name.to_owned(), discard: false };
        old.order_until("a demotion", &demote, async || !has_role(old, name, Role::Primary).await)
            .await?;
        let promote = BackupRequest::Promote { name: name.to_owned(), force: false };
        new.order_until("a promotion", &promote, async || has_role(new, name, Role::Primary).await)
            .await?;
        persist("the end of a demotion", async || {
            require(has_role(old, name, Role::Standby).await, "it is demoted")
        })
        .await?;
        self.site = new;
        self.note("a mirror has changed sides");
        self.verify(0).await
    }

    /// The second site takes over while the first has newer writes, and the first follows it.
    async fn promote_by_force(&mut self, name: &str) -> Checked {
        let ([first, second], copied_ms) = (&self.world.sites, self.now_ms());
        self.write(0, 0..PAGES).await?;
        let promote = BackupRequest::Promote { name: name.to_owned(), force: true };
        second
            .order_until("a forced promotion", &promote, async || {
                has_role(second, name, Role::Primary).await
            })
            .await?;
        (self.site, self.sessions) = (second, [None, None]);
        let found = self.read(0).await?;
        self.history.check_copy(name, &found, 0..PAGES, 1)?;
        self.history.settle(found, self.now_ms());
        persist("shutting the first side out", async || {
            require(has_role(first, name, Role::Superseded).await, "it writes")
        })
        .await?;
        let discard = BackupRequest::Demote { name: name.to_owned(), discard: true };
        first
            .order_until("discarding writes", &discard, async || {
                has_role(first, name, Role::Standby).await
            })
            .await?;
        self.history.split(copied_ms..self.now_ms());
        self.note("a mirror was promoted by force");
        Ok(())
    }

    pub(super) async fn remove_mirror(&mut self) -> Checked {
        let Some(name) = self.mirror.take() else { return Ok(()) };
        if self.chance.percent(70) {
            self.check_standby(&name).await?;
        }
        for site in &self.world.sites {
            let remove = BackupRequest::RemoveMirror(name.clone());
            site.order_until("removing a mirror", &remove, async || {
                mirror_at(site, &name).await.is_none()
            })
            .await?;
        }
        self.world.sites[1].delete(&self.name).await?;
        // An interrupted removal leaves them protected.
        let volume = self.volume().await?;
        for snapshot in volume.listed_snapshots().map(|it| it.id) {
            self.site
                .execute(Command::ProtectSnapshot {
                    volume: volume.id,
                    snapshot,
                    is_protected: false,
                })
                .await?;
        }
        Ok(())
    }
}
