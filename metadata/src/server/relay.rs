//! Passes calls on to the leader, for clients that cannot reach it.
//!
//! A client asks for this with `relay`. The call that is passed on is without it, so it goes over
//! at most one other member.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use torus_dial::Dial;
use uuid::Uuid;

use crate::planted::{InjectedBug, is_planted};
use crate::rpc::link::{Link, Links};
use crate::rpc::{Call, CallReply, CallRequest, metadata_stub};

/// How long the leader may take. It is less than the client waits for this member.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Relay {
    dial: Dial,
    /// The last leader that was called, and the link to it.
    last: Mutex<Option<(String, Link)>>,
}

impl Relay {
    pub(crate) fn new(dial: Dial) -> Self {
        Self { dial, last: Mutex::default() }
    }

    /// Makes a call to the `leader` of `cluster`. `None`: there was no answer, so the outcome is unknown.
    pub(crate) async fn call(&self, cluster: Uuid, leader: &str, call: Call) -> Option<CallReply> {
        if is_planted(InjectedBug::NoRelay) {
            return None;
        }
        let mut member = metadata_stub(self.link(cluster, leader)?);
        let request = CallRequest { call, relay: false };
        let reply = async {
            match member.call(request.clone()).await {
                // The connection may have broken since the last call. A leader executes a command once.
                Err(_) => member.call(request).await,
                reply => reply,
            }
        };
        Some(tokio::time::timeout(TIMEOUT, reply).await.ok()?.ok()?.into_inner())
    }

    fn link(&self, cluster: Uuid, leader: &str) -> Option<Link> {
        let mut last = self.last.lock();
        if let Some((address, link)) = &*last
            && address == leader
        {
            return Some(link.clone());
        }
        let links = Links { dial: self.dial.clone(), cluster: Some(Arc::new(cluster.into())) };
        let link = links.to(leader)?;
        *last = Some((leader.to_owned(), link.clone()));
        Some(link)
    }
}
