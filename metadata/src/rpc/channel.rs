//! The addresses of the members, and the settings of the gRPC channels to them.

use std::net::IpAddr;
use std::time::Duration;

use tonic::transport::Endpoint;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Whether `address`, `HOST:PORT`, reaches nothing but the host that uses it, as `127.0.0.1:40000` does.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The endpoint of the member at `HOST:PORT`; `None` if the address is not valid.
pub(crate) fn endpoint(address: &str) -> Option<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    let endpoint = endpoint
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    Some(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_host_are_told_from_others() {
        for address in ["127.0.0.1:40000", "127.0.1.1:40000", "[::1]:40000", "localhost:40000"] {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["10.0.0.1:40000", "[fd00::1]:40000", "node-1:40000", "localhost.example:1"]
        {
            assert!(!is_loopback(address), "{address}");
        }
    }
}
