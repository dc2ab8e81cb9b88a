//! The order that begins a live import, or gives one a new address.

use torus_blockstore::BlockSpec;
use torus_metadata_core::{Feed, Queries};

use super::fills::job_key;
use crate::error::Result;
use crate::source::Image;
use crate::tables::insert;
use crate::{Agent, Description, Error, Job, Origin, Row, Secret, Work};

impl Agent {
    /// Returns the key of the job.
    pub(super) async fn import(
        &self,
        url: &str,
        name: &str,
        size: u64,
        spec: Option<&BlockSpec>,
        rate: u64,
        compress: Option<bool>,
    ) -> Result<String> {
        let image = Image::open(url).await?;
        if let Some(job) = self.running_import(name).await? {
            return self.move_import(job, name, url, &image).await;
        }
        if image.size > size {
            return Err(Error::SourceChanged { url: image.shown });
        }
        let (block_spec, (key, limits, labels)) =
            (spec.unwrap_or(&self.global.block_spec).clone(), Default::default());
        let is_compressed = match compress {
            Some(is_on) => is_on,
            None => self.tables.0.volume_defaults().await?.is_compressed,
        };
        let volume = Description {
            name: name.to_owned(),
            size,
            block_spec,
            key,
            limits,
            labels,
            is_compressed,
            classes: Default::default(),
            home: None,
            history_ms: None,
        };
        let secret = Secret {
            url: Some(url.to_owned()),
            sample: Some(image.sample().await?),
            ..Secret::default()
        };
        let edits = self.creations(vec![volume], &Feed::Preparing).await?;
        let origin = Origin::Address { size: image.size, version: image.version() };
        let job =
            Job::new(Work::Fill { origin, rate }, edits.iter().map(|(id, _)| *id).collect(), None);
        let key = job_key(job.id);
        self.tables.commit_with(vec![insert(&key, &job), insert(&key, &secret)], edits).await?;
        Ok(key)
    }

    /// The job that imports the volume with this name.
    async fn running_import(&self, name: &str) -> Result<Option<Row<Job>>> {
        let Some(volume) = self.tables.0.volume_by_name(name).await? else { return Ok(None) };
        let is_import =
            |job: &Job| matches!(job.work, Work::Fill { origin: Origin::Address { .. }, .. });
        Ok(self
            .tables
            .all::<Job>()
            .await?
            .into_iter()
            .find(|it| it.value.volumes == [volume.id] && is_import(&it.value)))
    }

    /// A signed address expires, and a backup of the metadata has none.
    async fn move_import(
        &self,
        mut job: Row<Job>,
        name: &str,
        url: &str,
        image: &Image,
    ) -> Result<String> {
        let former = self.tables.get::<Secret>(&job.key).await?;
        let known = former.as_ref().map(|it| &it.value);
        let sample = known.and_then(|it| it.sample);
        let Work::Fill { origin: Origin::Address { size, version }, .. } = &mut job.value.work
        else {
            unreachable!("it is an import")
        };
        // Each server has its own versions. At the same place, another one means another image.
        if sample.is_some()
            && known.and_then(|it| it.url.as_ref()).is_some_and(|it| !image.is_at(it))
        {
            *version = image.version();
        }
        if !image.is_same(*size, version, sample).await? {
            return Err(Error::OtherImage { name: name.to_owned() });
        }
        let secret = Secret {
            url: Some(url.to_owned()),
            sample: Some(image.sample().await?),
            ..Secret::default()
        };
        let edit = match former {
            Some(row) => Row { value: secret, ..row }.save(),
            None => insert(&job.key, &secret),
        };
        job.value.restart();
        self.tables.commit(vec![job.save(), edit]).await?;
        Ok(job.key)
    }
}
