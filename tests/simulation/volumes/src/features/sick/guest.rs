//! Uses a volume as a database does, and times each request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use torus_simulation::Chance;
use torus_volume::Volume;

use crate::features::{Checked, line, require};

const PAGE: u32 = 4096;
pub(super) const PAGES: u64 = 256;

pub(super) struct Guest {
    pub(super) name: String,
    pub(super) volume: Volume,
    chance: Chance,
    /// The byte that fills each page. All of them are flushed.
    content: RefCell<BTreeMap<u64, u8>>,
}

impl Guest {
    pub(super) async fn start(name: String, volume: Volume, seed: u64) -> Checked<Self> {
        let (chance, content) = (Chance::new(seed, &name), RefCell::default());
        let guest = Self { name, volume, chance, content };
        guest.commit(0..PAGES).await?;
        Ok(guest)
    }

    /// Reads pages, and commits so many at a time. Returns the start and the end of each request.
    pub(super) async fn work(&self, time: Duration, pages: u64) -> Checked<Vec<Range<Instant>>> {
        let (end, mut times) = (Instant::now() + time, Vec::new());
        while Instant::now() < end {
            let (began, page) = (Instant::now(), self.chance.within(0..PAGES - pages + 1));
            match self.chance.percent(50) {
                true => self.commit(page..page + pages).await?,
                false => self.verify(&self.volume, page).await?,
            }
            times.push(began..Instant::now());
            sleep(self.chance.millis(0..100)).await;
        }
        Ok(times)
    }

    pub(super) async fn verify(&self, volume: &Volume, page: u64) -> Checked {
        let found = volume.read(page * u64::from(PAGE), PAGE).await.map_err(line)?.concat();
        let expected = [self.content.borrow()[&page]; PAGE as usize];
        require(found == expected, format!("page {page} of {} is wrong", self.name))
    }

    async fn commit(&self, Range { start, end }: Range<u64>) -> Checked {
        let byte = self.chance.within(1..256).to_le_bytes()[0];
        let data = Bytes::from(vec![byte; (start..end).count() * PAGE as usize]);
        self.volume.write(start * u64::from(PAGE), data, false).await.map_err(line)?;
        self.volume.flush().await.map_err(line)?;
        self.content.borrow_mut().extend((start..end).map(|page| (page, byte)));
        Ok(())
    }
}
