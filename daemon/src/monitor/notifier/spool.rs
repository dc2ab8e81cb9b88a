//! Keeps what a daemon has sent without a majority in the file `metadata/notified`, so that these alerts are resolved even
//! if the daemon is restarted. The file exists only until the metadata has taken them. It has an [`Unsaved`] for the
//! name of each receiver, in CBOR.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use torus_client::notify::outbox::Unsaved;

use crate::metadata_disk::METADATA_DIR;

const PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct Spool {
    /// Locked during a write.
    path: Arc<Mutex<PathBuf>>,
    content: RefCell<BTreeMap<String, Unsaved>>,
}

impl Spool {
    pub(super) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(METADATA_DIR).join("notified");
        let read = fs::read(&path).and_then(|it| minicbor::decode(&it).map_err(io::Error::other));
        let content = read.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, ?path, "cannot read the file, so some alerts may stay open");
            }
            BTreeMap::new()
        });
        Self { path: Arc::new(Mutex::new(path)), content: RefCell::new(content) }
    }

    pub(super) fn get(&self, receiver: &str) -> Unsaved {
        self.content.borrow().get(receiver).cloned().unwrap_or_default()
    }

    /// A disk that fails or hangs holds up no message: it may be what has to be reported.
    pub(super) async fn set(&self, receiver: &str, unsaved: Option<&Unsaved>) {
        let content = {
            let mut content = self.content.borrow_mut();
            match unsaved {
                _ if content.get(receiver) == unsaved => return,
                Some(unsaved) => content.insert(receiver.to_owned(), unsaved.clone()),
                None => content.remove(receiver),
            };
            content.clone()
        };
        let writing = async {
            let path = Arc::clone(&self.path).lock_owned().await;
            spawn_blocking(move || write(&path, &content)).await?
        };
        if let Err(error) = timeout(PATIENCE, writing).await.unwrap_or_else(|it| Err(it.into())) {
            tracing::warn!(%error, "cannot record in a file what was sent");
        }
    }
}

fn write(path: &Path, content: &BTreeMap<String, Unsaved>) -> io::Result<()> {
    if content.is_empty() {
        fs::remove_file(path)?;
    } else {
        let partial = path.with_extension("partial");
        let mut file = File::create(&partial)?;
        file.write_all(&minicbor::to_vec(content).map_err(io::Error::other)?)?;
        file.sync_all()?;
        fs::rename(partial, path)?;
    }
    torus_base::sync_parent(path)
}
