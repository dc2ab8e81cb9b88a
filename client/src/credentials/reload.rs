//! Keeps the credentials of a program that runs for long up to date.

use std::io;
use std::path::Path;
use std::thread;
use std::time::UNIX_EPOCH;

use futures::future::join_all;
use tokio::runtime::Builder;
use torus_dial::expiry::Lifetime;
use torus_dial::newest_authority_at;
use torus_host::hangup::Hangups;

use super::{NOTICED, RENEWAL, SecurityArguments, is_older, read, secret_file};
use crate::address::Address;
use crate::clock::now_ms;
use crate::expiry::announce;

impl SecurityArguments {
    /// Renews the credentials of this process every hour and when there is a new authority. Reads them again every minute
    /// and on SIGHUP. This needs a thread of its own: the files may be on a disk that waits for the other threads, as they
    /// serve it.
    pub fn keep_renewing(self, cluster: Vec<Address>) -> io::Result<()> {
        if self.insecure {
            return Ok(());
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let hangups = Hangups::subscribe();
        thread::Builder::new().name("credentials".to_owned()).spawn(move || {
            loop {
                runtime.block_on(self.renew_due(&cluster));
                self.announce_ends();
                match (hangups.wait(NOTICED), self.reload()) {
                    (true, Ok(())) => tracing::info!("reloaded the credentials"),
                    (true, Err(failure)) => tracing::error!(
                        "cannot reload the credentials, so the former ones stay in use: {}",
                        failure.line()
                    ),
                    (false, _) => {}
                }
            }
        })?;
        Ok(())
    }

    async fn renew_due(&self, cluster: &[Address]) {
        // All are asked, as an address may belong to another cluster by now.
        let asking = cluster.iter().map(|address| newest_authority_at(address.as_str()));
        let newest: Vec<_> = join_all(asking).await.into_iter().flatten().flatten().collect();
        let is_former = |file: &Path| {
            read(file).is_ok_and(|known| !newest.is_empty() && !newest.contains(&known.authority()))
        };
        self.renew_if(cluster, |file| is_older(file, RENEWAL) || is_former(file)).await;
    }

    /// The cluster knows only the end of the copy that was renewed last.
    fn announce_ends(&self) {
        for file in self.files().unwrap_or_default() {
            if let Some(lifetime) = lifetime_of(&file) {
                let advice = "this program renews them only if it owns the file and may write to its directory; \
                              'torusctl credentials create NAME' makes new ones";
                announce(&format!("the credentials in {}", file.display()), lifetime, advice);
            }
        }
    }
}

/// All certificates of users begin at the same time, so the time of the file says when they were issued.
fn lifetime_of(file: &Path) -> Option<Lifetime> {
    let own = *Lifetime::of_pem(&secret_file::read(file).ok()?).first()?;
    let written = file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let begin_ms = u64::try_from(written.as_millis()).ok()?.min(now_ms());
    Some(Lifetime { begin_ms, ..own })
}
