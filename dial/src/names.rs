//! The addresses of host names.
//!
//! A name keeps its last addresses while it cannot be resolved. Connections must not depend on a server for names, nor on
//! `/etc/hosts`: that file may be on a disk that waits for this very connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;

/// How long to wait for the current addresses of a name whose last ones are known.
const WAIT: Duration = Duration::from_millis(300);

static NAMES: LazyLock<Names> = LazyLock::new(Names::default);

/// The addresses of `HOST:PORT`.
pub(crate) async fn resolve(address: String) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let asking = address.clone();
    let asking = async move {
        let unresolved = |error: io::Error| {
            io::Error::new(error.kind(), format!("the name in {asking} does not resolve: {error}"))
        };
        Ok(tokio::net::lookup_host(&asking).await.map_err(unresolved)?.collect())
    };
    NAMES.resolve(address, asking).await
}

/// Whether `HOST:PORT` is an address of this host, so that connections to it do not cross the network. Sends nothing.
pub async fn is_own_address(address: &str) -> bool {
    resolve(address.to_owned()).await.is_ok_and(|addresses| addresses.iter().any(is_own_socket))
}

/// As [`is_own_address`], for one that is resolved.
pub fn is_own_socket(address: &SocketAddr) -> bool {
    // Only an own address can be bound, unless `ip_nonlocal_bind` is set (ip(7)). Even then Linux finds no IPv4 route from
    // another one.
    let mut source = *address;
    source.set_port(0);
    UdpSocket::bind(source).and_then(|socket| socket.connect(address)).is_ok()
}

/// What is known of the names that this process uses.
#[derive(Default)]
struct Names(Mutex<BTreeMap<String, Name>>);

#[derive(Clone, Default)]
struct Name {
    last: Vec<SocketAddr>,
    /// A call to the system's resolver cannot be cancelled, and keeps a thread.
    is_asked: bool,
}

impl Names {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.0.lock()
    }

    async fn resolve(
        &'static self,
        name: String,
        asking: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let known = self.lock().entry(name.clone()).or_default().clone();
        if known.is_asked && !known.last.is_empty() {
            return Ok(known.last);
        }
        let asked = tokio::spawn(async move {
            self.lock().entry(name.clone()).or_default().is_asked = true;
            let found = asking.await;
            let last = found.as_ref().ok().filter(|found| !found.is_empty()).cloned();
            let mut names = self.lock();
            let name = names.entry(name).or_default();
            name.is_asked = false;
            name.last = last.unwrap_or(std::mem::take(&mut name.last));
            found
        });
        if known.last.is_empty() {
            return asked.await?;
        }
        match timeout(WAIT, asked).await {
            Ok(Ok(Ok(found))) if !found.is_empty() => Ok(found),
            _ => Ok(known.last),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_name_keeps_its_addresses_while_it_cannot_be_resolved() {
        let names: &'static Names = Box::leak(Box::default());
        let [first, second] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let failed = || ready(Err(io::ErrorKind::NotFound.into()));
        let ask = |found| names.resolve("node-1:40000".to_owned(), found);
        assert!(ask(failed()).await.is_err(), "nothing is known yet");
        assert_eq!(ask(ready(Ok(vec![first]))).await.unwrap(), [first]);
        assert_eq!(ask(failed()).await.unwrap(), [first]);
        assert_eq!(ask(ready(Ok(vec![second]))).await.unwrap(), [second]);

        let hang = || names.resolve("node-1:40000".to_owned(), pending());
        assert_eq!(hang().await.unwrap(), [second]);
        // The resolver is not asked again while it hangs.
        let never_polled = async { unreachable!("the resolver is asked") };
        let again = names.resolve("node-1:40000".to_owned(), never_polled);
        assert_eq!(again.await.unwrap(), [second]);
    }
}
