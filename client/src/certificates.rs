//! The certificates that the operator gives to a server for HTTPS or NBD. They are read again on SIGHUP, and their end is
//! announced.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use torus_dial::expiry::{Lifetime, note_served};
use torus_dial::small_file;
use torus_host::hangup::Hangups;

use crate::Failure;
use crate::clock::now_ms;
use crate::expiry::{announce, describe};

/// What to do about one that expires.
pub const ADVICE: &str = "replace it, and send the server SIGHUP, as 'systemctl reload' does";
/// How often the dates are compared with the clock.
const INTERVAL: Duration = Duration::from_secs(60);

/// A file with certificates in the directory of a server.
#[derive(Clone, Copy)]
pub enum File {
    /// The server's own, and the chain to its authority.
    Server,
    /// The authorities of its clients.
    Authorities,
}

/// A directory with certificates.
pub struct Certificates {
    /// The option that names it, without dashes.
    pub option: &'static str,
    pub directory: PathBuf,
    pub files: &'static [File],
}

impl File {
    fn name(self) -> &'static str {
        match self {
            Self::Server => "server-cert.pem",
            Self::Authorities => "ca-cert.pem",
        }
    }

    /// `None` if the dates cannot be read. Loading the file says whether it can be used nevertheless.
    fn lifetime(self, directory: &Path) -> Option<Lifetime> {
        let pem = small_file::read_pem(&directory.join(self.name())).ok()?;
        let all = Lifetime::of_pem(&String::from_utf8_lossy(&pem));
        match self {
            // A chain may end with an expired certificate that clients skip.
            Self::Server => all.first().copied(),
            // A former authority may still be listed.
            Self::Authorities => all.into_iter().max_by_key(|lifetime| lifetime.end_ms),
        }
    }
}

impl Certificates {
    /// Returns what `load` makes of the directory. After each SIGHUP, loads it again, and calls `replace` with the first
    /// result and the new one. That happens on a thread of its own: the files may be on a disk that this process serves.
    pub fn serve<T: Clone + Send + 'static>(
        self,
        load: fn(&Path) -> Result<T, Failure>,
        replace: fn(&T, T),
    ) -> Result<T, Failure> {
        let hangups = Hangups::subscribe();
        let first = load(&self.directory)?;
        let mut lifetimes = self.lifetimes();
        self.publish(&lifetimes);
        let served = first.clone();
        thread::Builder::new().name(self.option.to_owned()).spawn(move || {
            loop {
                if hangups.wait(INTERVAL) {
                    let directory = self.directory.display();
                    match load(&self.directory).and_then(|new| Ok((new, self.check(&lifetimes)?))) {
                        Ok((new, dates)) => {
                            replace(&served, new);
                            lifetimes = dates;
                            tracing::info!("reloaded the certificates in {directory}");
                        }
                        Err(failure) => tracing::error!(
                            "cannot reload the certificates in {directory}, so the former ones stay in use: {}",
                            failure.line()
                        ),
                    }
                }
                self.publish(&lifetimes);
            }
        })?;
        Ok(first)
    }

    fn lifetimes(&self) -> Vec<Option<Lifetime>> {
        self.files.iter().map(|file| file.lifetime(&self.directory)).collect()
    }

    /// The lifetimes of the files. Fails if one that clients would refuse is to replace one that they accept.
    fn check(&self, former: &[Option<Lifetime>]) -> Result<Vec<Option<Lifetime>>, Failure> {
        let (lifetimes, now_ms) = (self.lifetimes(), now_ms());
        let is_valid = |lifetime: &Lifetime| lifetime.phase(now_ms).is_valid();
        for ((file, new), former) in self.files.iter().zip(&lifetimes).zip(former) {
            if let Some(new) =
                new.filter(|new| !is_valid(new) && former.as_ref().is_none_or(is_valid))
                && let Some(why) = describe(file.name(), new, new.phase(now_ms))
            {
                return Err(Failure::failed(why));
            }
        }
        Ok(lifetimes)
    }

    /// Tells `torusctl status` and the log about the certificates that are in use.
    fn publish(&self, lifetimes: &[Option<Lifetime>]) {
        for (file, lifetime) in self.files.iter().zip(lifetimes) {
            note_served(format!("{}/{}", self.option, file.name()), *lifetime);
            if let Some(lifetime) = lifetime {
                let path = self.directory.join(file.name());
                announce(&format!("the certificate in {}", path.display()), *lifetime, ADVICE);
            }
        }
    }
}
