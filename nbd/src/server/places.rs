//! Limits the number of connections, in total and for each client address, so that one client cannot
//! lock out the others.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::ServerOptions;

/// Held by a connection.
pub(crate) type Permit = Arc<()>;

/// A connection that was rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Full {
    #[error("there are {0} connections already, as many as the server permits")]
    Server(usize),
    #[error("the client has {0} connections already, as many as one address may have")]
    Address(usize),
}

/// The connections of a server by the address of their client: `None` for a unix socket.
#[derive(Debug, Default)]
pub(crate) struct Places {
    taken: BTreeMap<Option<IpAddr>, Permit>,
}

impl Places {
    /// Takes a place, which is free again when the result is dropped.
    pub(crate) fn take(
        &mut self,
        client: Option<IpAddr>,
        options: &ServerOptions,
    ) -> Result<Permit, Full> {
        let connections = |place: &Permit| Arc::strong_count(place) - 1;
        self.taken.retain(|_, place| connections(place) > 0);
        if self.taken.values().map(connections).sum::<usize>() >= options.max_connections {
            return Err(Full::Server(options.max_connections));
        }
        let place = self.taken.entry(client).or_default();
        if client.is_some() && connections(place) >= options.max_connections_per_address {
            return Err(Full::Address(options.max_connections_per_address));
        }
        Ok(Arc::clone(place))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_all_places() {
        let options = ServerOptions {
            max_connections: 4,
            max_connections_per_address: 2,
            ..ServerOptions::default()
        };
        let [a, b] = [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last])));
        let mut places = Places::default();
        let first = places.take(a, &options).unwrap();
        let _second = places.take(a, &options).unwrap();
        assert_eq!(places.take(a, &options), Err(Full::Address(2)));
        let _third = places.take(b, &options).unwrap();
        drop(first);
        let _again = places.take(a, &options).unwrap();
        let _fourth = places.take(b, &options).unwrap();
        assert_eq!(places.take(None, &options), Err(Full::Server(4)));
    }
}
