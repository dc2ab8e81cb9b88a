//! Finds the address by which other hosts reach this one. It needs no DNS.
//!
//! Sources: ip-address(8), ip-route(8).

use std::net::IpAddr;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::lookup_host;
use torus_client::address::{Address, DEFAULT_PORT};
use torus_client::{Code, Failure};

use super::super::host::{Disk, Host};
use crate::system::run;

#[derive(Deserialize)]
struct Interface {
    #[serde(default, rename = "ifname")]
    name: String,
    #[serde(default, rename = "addr_info")]
    addresses: Vec<Assigned>,
}

/// `ip` prints an empty object for an address that it leaves out.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Assigned {
    local: Option<IpAddr>,
    /// It was leased, by DHCP for example.
    dynamic: bool,
    /// It is replaced within days (RFC 8981).
    temporary: bool,
}

#[derive(Deserialize)]
struct Route {
    #[serde(rename = "dev")]
    interface: Option<String>,
    #[serde(rename = "prefsrc")]
    source: Option<IpAddr>,
}

/// Gives the configuration of a new host its address. `others` are hosts of its cluster. Returns what is left to do.
pub(super) async fn assign(
    host: &mut Host,
    given: Option<&Address>,
    others: &[Address],
) -> Result<Option<String>, Failure> {
    if given.is_some_and(|it| it.port() != DEFAULT_PORT) {
        return Err(Failure::usage("--address takes no port: a free one is chosen"));
    }
    let interfaces: Vec<Interface> = ip("address show up scope global")?;
    let address = match given.or(host.config.address()) {
        Some(address) => address.with_port(host.config.ports().peer),
        None => {
            let route = route_to(others).await?;
            let found = choose(&interfaces, route.as_ref()).map_err(|why| {
                Failure::usage(why).with_hint("name the one for the other hosts with --address")
            })?;
            Address::new(found, host.config.ports().peer)
        }
    };
    let ips = resolve(&address).await;
    let all = interfaces.iter().flat_map(|interface| &interface.addresses);
    let own = all.clone().find(|it| it.local.is_some_and(|ip| ips.contains(&ip)));
    let is_name = address.host().trim_matches(['[', ']']).parse::<IpAddr>().is_err();
    // Debian gives a host's own name the address 127.0.1.1. Others may still resolve it to the right one.
    let is_own_name = is_name && !address.is_loopback() && ips.iter().any(IpAddr::is_loopback);
    if own.is_none() && !is_own_name {
        let usable = listed(all.filter_map(|it| it.local));
        let why =
            format!("{} is not an address of this host that others can reach", address.host());
        return Err(
            Failure::usage(why).with_hint(format!("it has {usable}; name one with --address"))
        );
    }
    if is_name && host.config.listen_address.is_none() {
        host.config.listen_address = Some(Address::new([0; 4].into(), address.port()));
    }
    let is_leased = !is_name && own.is_some_and(|it| it.dynamic);
    let task = format!("reserve {} for this host in your router or DHCP server", address.host());
    host.config.peer_address = Some(address);
    Ok(is_leased.then_some(task))
}

/// Fails if the cluster knows this host by another address than the user has named.
pub(super) fn check_same(host: &Host, given: Option<&Address>) -> Result<(), Failure> {
    let known = host.disks.iter().filter(|disk| disk.peer.is_some()).find_map(Disk::address);
    match given.zip(known).filter(|(given, known)| given.host() != known.host()) {
        None => Ok(()),
        Some((_, known)) => {
            let why = format!("the cluster knows this host as {}", known.host());
            Err(Failure::new(Code::WrongState, why)
                .with_hint("leave out --address, or see /usr/share/doc/torus/new-addresses.md"))
        }
    }
}

/// The route to the first of these that has one. Without any, the default route.
async fn route_to(others: &[Address]) -> Result<Option<Route>, Failure> {
    for other in others {
        for target in resolve(other).await {
            if let Ok(routes) = ip::<Route>(&format!("route get {target}")) {
                return Ok(routes.into_iter().next());
            }
        }
    }
    Ok(ip("route show default")?.into_iter().chain(ip("-6 route show default")?).next())
}

/// The source of the route, or else an address of its interface, or else the only one. IPv4 goes first.
fn choose(interfaces: &[Interface], route: Option<&Route>) -> Result<IpAddr, String> {
    let wanted = route.and_then(|route| route.interface.as_ref());
    let used = interfaces.iter().filter(|it| wanted.is_none_or(|name| *name == it.name));
    let lasting = used.flat_map(|it| &it.addresses).filter(|it| !it.temporary);
    let mut found = Vec::from_iter(lasting.filter_map(|it| it.local));
    let source = route.and_then(|route| route.source);
    let is_ipv4 = source.map_or_else(|| found.iter().any(IpAddr::is_ipv4), |it| it.is_ipv4());
    found.retain(|it| it.is_ipv4() == is_ipv4);
    match (source.filter(|it| found.contains(it)), &found[..]) {
        (Some(source), _) => Ok(source),
        (None, []) => Err("this host has no network address".to_owned()),
        (None, [first, others @ ..]) if others.is_empty() || wanted.is_some() => Ok(*first),
        (None, _) => Err(format!("this host has the addresses {}", listed(found.iter().copied()))),
    }
}

fn listed(ips: impl Iterator<Item = IpAddr>) -> String {
    let all = ips.map(|ip| ip.to_string()).reduce(|all, next| format!("{all}, {next}"));
    all.unwrap_or_else(|| "none".to_owned())
}

async fn resolve(address: &Address) -> Vec<IpAddr> {
    lookup_host(address.as_str()).await.into_iter().flatten().map(|it| it.ip()).collect()
}

fn ip<T: DeserializeOwned>(arguments: &str) -> Result<Vec<T>, Failure> {
    Ok(serde_json::from_str(&run("ip", ["-json"].into_iter().chain(arguments.split(' ')))?)?)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn chosen(route: Value) -> String {
        let interfaces: Vec<_> = from_value(json!([
            {},
            {"ifname": "docker0", "addr_info": [{"local": "172.17.0.1"}, {}]},
            {"ifname": "eth0", "addr_info": [
                {"local": "fd00::99", "temporary": true}, {"local": "fd00::2"},
                {"local": "10.0.0.2"}, {"local": "10.0.0.200"},
            ]},
        ]))
        .unwrap();
        let route: Option<Route> = from_value(route).unwrap();
        choose(&interfaces, route.as_ref()).map_or_else(|why| why, |ip| ip.to_string())
    }

    #[test]
    fn the_address_is_a_lasting_one_on_the_way_to_the_others() {
        assert_eq!(chosen(json!({"dev": "eth0"})), "10.0.0.2");
        assert_eq!(chosen(json!({"dev": "eth0", "prefsrc": "10.0.0.200"})), "10.0.0.200");
        assert_eq!(chosen(json!({"dev": "eth0", "prefsrc": "fd00::99"})), "fd00::2");
        assert_eq!(chosen(json!({"dev": "lo"})), "this host has no network address");
        assert_eq!(
            chosen(json!(null)),
            "this host has the addresses 172.17.0.1, 10.0.0.2, 10.0.0.200"
        );
    }
}
