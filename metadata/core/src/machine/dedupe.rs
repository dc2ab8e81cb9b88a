//! The last response to each client, so that a duplicate request is applied only once.
//!
//! Part of the replicated state: which client is dropped first depends only on the log.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use minicbor::decode::{self, Decoder};
use minicbor::encode::{self, Encoder, Write};
use minicbor::{Decode, Encode};
use uuid::Uuid;

use crate::codec::Packed;
use crate::model::{Refusal, RequestId, Response};

/// Maximum number of clients.
const CLIENTS_MAX: usize = 10_000;

/// The responses, by client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResponseCache {
    clients: BTreeMap<Uuid, Last>,
    /// The clients by the log index of their last request, which is unique.
    by_use: BTreeMap<u64, Uuid>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Last {
    used: u64,
    sequence: u64,
    response: Packed<Response>,
}

impl ResponseCache {
    /// The response to the request at `index` of the log, if it is a duplicate. If the client has
    /// sent newer requests since, it is a refusal.
    pub(crate) fn lookup(&mut self, index: u64, request: RequestId) -> Option<Response> {
        let last = self.clients.get_mut(&request.client)?;
        match request.sequence.cmp(&last.sequence) {
            Ordering::Greater => None,
            Ordering::Equal => {
                self.by_use.remove(&last.used);
                self.by_use.insert(index, request.client);
                last.used = index;
                Some(last.response.unpack())
            }
            Ordering::Less => Some(Err(Refusal::Superseded)),
        }
    }

    pub(crate) fn has(&self, request: RequestId) -> bool {
        self.clients.get(&request.client).is_some_and(|last| request.sequence <= last.sequence)
    }

    /// Stores the response to the request at `index` of the log.
    pub(crate) fn insert(&mut self, index: u64, request: RequestId, response: &Response) {
        let RequestId { client, sequence } = request;
        let last = Last { used: index, sequence, response: Packed::of(response) };
        if let Some(before) = self.clients.insert(client, last) {
            self.by_use.remove(&before.used);
        }
        self.by_use.insert(index, client);
        while self.clients.len() > CLIENTS_MAX
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.clients.remove(&oldest);
        }
    }

    /// All responses in the order of their last use: log index, request, response.
    fn iter(&self) -> impl Iterator<Item = (u64, RequestId, Response)> {
        self.by_use.iter().filter_map(|(index, client)| {
            let last = self.clients.get(client)?;
            let request = RequestId { client: *client, sequence: last.sequence };
            Some((*index, request, last.response.unpack()))
        })
    }
}

/// As a list, in the order of the last use.
impl<C> Encode<C> for ResponseCache {
    fn encode<W: Write>(
        &self,
        to: &mut Encoder<W>,
        context: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        to.array(self.by_use.len() as u64)?;
        self.iter().try_for_each(|entry| entry.encode(to, context))
    }
}

impl<'b, C> Decode<'b, C> for ResponseCache {
    fn decode(from: &mut Decoder<'b>, context: &mut C) -> Result<Self, decode::Error> {
        let mut responses = Self::default();
        for entry in from.array_iter_with(context)? {
            let (index, request, response) = entry?;
            responses.insert(index, request, &response);
        }
        Ok(responses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_client_is_dropped() {
        let mut responses = ResponseCache::default();
        let request = |client| RequestId { client: Uuid::from_u128(client), sequence: 1 };
        let response = || Err(Refusal::NoSuchPeer);
        let mut index = 0;
        for client in 0..CLIENTS_MAX as u128 {
            index += 1;
            responses.insert(index, request(client), &response());
        }
        // A repeated request counts as use, so the next client is dropped.
        assert_eq!(responses.lookup(index + 1, request(0)), Some(response()));
        responses.insert(index + 2, request(u128::MAX), &response());
        assert_eq!(responses.lookup(index + 3, request(0)), Some(response()));
        assert_eq!(responses.lookup(index + 4, request(1)), None);
        assert_eq!(responses.iter().count(), CLIENTS_MAX);
    }
}
