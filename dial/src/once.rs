//! gRPC channels that connect only once. An ordinary one connects again unnoticed, perhaps to another daemon.

use std::io;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio_util::io::InspectReader;
use tonic::transport::{Channel, Endpoint};

use crate::{Dial, Socket};

impl Dial {
    /// Like [`channel`](Self::channel), for a single connection. The pointer has an owner until connecting has failed, or
    /// the connection is closed.
    pub fn single_channel(&self, endpoint: &Endpoint) -> (Channel, Weak<()>) {
        let (dial, owner) = (self.clone(), Arc::new(()));
        let open = Arc::downgrade(&owner);
        let owner = Mutex::new(Some(owner));
        let once = Self::by(move |address| {
            let (dial, owner) = (dial.clone(), owner.lock().take());
            async move {
                let owner = owner.ok_or(io::ErrorKind::ConnectionReset)?;
                let keep_owner = move |_: &[u8]| _ = Arc::as_ptr(&owner);
                let socket = InspectReader::new(dial.connect(&address).await?, keep_owner);
                Ok(Box::new(socket) as Box<dyn Socket>)
            }
            .boxed()
        });
        (Self { is_member: self.is_member, ..once }.channel(endpoint), open)
    }
}
