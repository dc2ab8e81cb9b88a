//! Stops a transmission so that another process can continue it.
//!
//! Nothing more is received or started, and the requests in flight get time to finish. What remains is put back into the form
//! that it has on the wire. So the next process needs to know nothing about the state of this one, and nobody waits for a client
//! that has stopped in the middle of a request or a reply.

use super::{End, Receiving, Transmission};
use crate::parked::Backlog;

impl<S> Transmission<'_, S> {
    /// Whether the connection only waits for its requests in flight. The payload of a rejected request is not kept, so it must
    /// be received to its end first.
    pub(super) fn is_paused(&self) -> bool {
        self.is_parking && !matches!(self.receiving, Receiving::Rejected { .. } | Receiving::Closed)
    }

    /// Ends a paused transmission. A request in flight has no reply, so it may be executed again.
    pub(super) fn park(&mut self) -> End {
        let is_extended = self.params.is_extended();
        let mut input = Vec::new();
        for header in &self.unfinished {
            input.extend(header.encode(is_extended));
        }
        for pending in &self.in_flight {
            input.extend(pending.request.header.encode(is_extended));
            input.extend_from_slice(&pending.payload);
        }
        if let Receiving::Waiting(request) | Receiving::Payload(request, _) = self.receiving {
            input.extend(request.header.encode(is_extended));
        }
        input.extend_from_slice(self.inbox.received());
        End::Parked(Backlog { input, output: self.outbox.to_vec() })
    }
}
