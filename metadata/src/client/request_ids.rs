//! The request IDs of a client, under which it retries commands.
//!
//! The service stores only the last response to each client ID. So each command in flight has a
//! client ID of its own, which is reused when the command has been answered.

use parking_lot::Mutex;
use uuid::Uuid;

use crate::model::RequestId;

/// Free IDs that are kept for later commands.
const IDLE_MAX: usize = 64;

/// The free IDs.
#[derive(Default)]
pub(crate) struct RequestIdPool {
    free: Mutex<Vec<RequestId>>,
}

impl RequestIdPool {
    /// An ID for a new command, which no other command in flight has.
    pub(crate) fn begin(&self) -> RequestId {
        let id = self.free.lock().pop();
        let id = id
            .unwrap_or_else(|| RequestId { client: Uuid::from_u128(rand::random()), sequence: 0 });
        RequestId { sequence: id.sequence + 1, ..id }
    }

    /// Frees the ID of a command that was answered. The ID of an abandoned command must not be
    /// freed, because a copy of the command may still be in flight.
    pub(crate) fn end(&self, request: RequestId) {
        let mut free = self.free.lock();
        if free.len() < IDLE_MAX {
            free.push(request);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_in_flight_have_different_client_ids() {
        let requests = RequestIdPool::default();
        let (first, second) = (requests.begin(), requests.begin());
        assert_ne!(first.client, second.client);
        requests.end(first);
        let third = requests.begin();
        assert_eq!((third.client, third.sequence), (first.client, first.sequence + 1));
    }
}
