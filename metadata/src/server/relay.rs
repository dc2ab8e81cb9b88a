//! Passes calls on to the leader, for clients that cannot reach it.
//!
//! A client asks for this with `relay`. The call that is passed on is without it, so it goes over
//! at most one other member.

use std::time::Duration;

use parking_lot::Mutex;
use tonic::transport::Channel;
use torus_dial::Dial;

use crate::planted::{InjectedBug, is_planted};
use crate::rpc::channel::channel;
use crate::rpc::{Call, CallReply, CallRequest, metadata_stub};

/// How long the leader may take. It is less than the client waits for this member.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Relay {
    dial: Dial,
    /// The last leader that was called, and the channel to it.
    last: Mutex<Option<(String, Channel)>>,
}

impl Relay {
    pub(crate) fn new(dial: Dial) -> Self {
        Self { dial, last: Mutex::default() }
    }

    /// Makes a call to `leader`. `None`: there was no answer, so the outcome is unknown.
    pub(crate) async fn call(&self, leader: &str, call: Call) -> Option<CallReply> {
        if is_planted(InjectedBug::NoRelay) {
            return None;
        }
        let mut member = metadata_stub(self.channel(leader)?);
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

    fn channel(&self, leader: &str) -> Option<Channel> {
        let mut last = self.last.lock();
        if let Some((address, channel)) = &*last
            && address == leader
        {
            return Some(channel.clone());
        }
        let channel = channel(&self.dial, leader)?;
        *last = Some((leader.to_owned(), channel.clone()));
        Some(channel)
    }
}
