//! Links that log in to the console once. Each works only on the daemon that has issued it, which keeps it in memory.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use torus_client::users::console::{Link, Tunnel, VALID_MS};
use torus_dial::fingerprint_of;
use uuid::Uuid;

/// Unused links of one user. A further one replaces the oldest.
const LINKS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Links {
    /// Where a browser finds the console; `None` if none can log in there.
    console: Mutex<Option<Link>>,
    /// The end, the credentials and the login of each, by the fingerprint of its code. So the time of a search says nothing about a code.
    unused: Mutex<BTreeMap<Uuid, (u64, Uuid, String)>>,
}

impl Links {
    pub(crate) fn lead_to(&self, console: Option<Link>) {
        *self.console.lock() = console;
    }

    pub(crate) fn console(&self) -> Option<Link> {
        self.console.lock().clone()
    }

    /// `is_local`: the caller is on this host.
    pub(crate) fn issue(
        &self,
        console: Link,
        credentials: Uuid,
        login: String,
        is_local: bool,
        now_ms: u64,
    ) -> Link {
        // A browser sends no fragment to the server (RFC 9110, section 7.1), so no proxy logs the code.
        let url = format!("{}#login/{}", console.url, self.add(credentials, login, now_ms));
        Link { url, tunnel: console.tunnel.map(|it| Tunnel { is_local, ..it }) }
    }

    /// Returns the code of a new link.
    pub(crate) fn add(&self, credentials: Uuid, login: String, now_ms: u64) -> String {
        let (code, mut unused) = (Uuid::new_v4().simple().to_string(), self.unused.lock());
        unused.retain(|_, (end_ms, ..)| now_ms < *end_ms);
        let own: Vec<_> = unused.iter().filter(|(_, it)| it.1 == credentials).collect();
        let oldest = own.iter().min_by_key(|(_, it)| it.0).map(|(key, _)| **key);
        if let Some(oldest) = oldest.filter(|_| own.len() >= LINKS_MAX) {
            unused.remove(&oldest);
        }
        unused.insert(fingerprint_of(code.as_bytes()), (now_ms + VALID_MS, credentials, login));
        code
    }

    /// The login for which the code stands, if this is its first use and it is in time.
    pub(crate) fn redeem(&self, code: &str, now_ms: u64) -> Option<String> {
        let (end_ms, _, login) = self.unused.lock().remove(&fingerprint_of(code.as_bytes()))?;
        (now_ms < end_ms).then_some(login)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_works_once_and_in_its_time_and_no_user_pushes_out_those_of_others() {
        let (links, [ann, bob]) = (Links::default(), [1, 2].map(Uuid::from_u128));
        let issue = |user: Uuid, now_ms| {
            let console = Link { url: "http://host/".to_owned(), tunnel: None };
            let Link { url, .. } = links.issue(console, user, user.to_string(), true, now_ms);
            url.strip_prefix("http://host/#login/").unwrap().to_owned()
        };
        let [first, late, pushed_out] = [ann, ann, bob].map(|user| issue(user, 0));
        (0..LINKS_MAX).for_each(|_| _ = issue(bob, 1));
        assert_eq!(
            [(); 2].map(|()| links.redeem(&first, VALID_MS - 1)),
            [Some(ann.to_string()), None]
        );
        assert_eq!([links.redeem(&late, VALID_MS), links.redeem(&pushed_out, 1)], [None, None]);
    }
}
