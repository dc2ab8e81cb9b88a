//! Reads the configuration files of the daemons, and derives that of a new disk from the host's. Pure.
//!
//! A new daemon inherits every setting, except those that describe a single daemon.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde_json::Value;
use toml::de::{DeTable, DeValue};
use torus_blockstore::DiskClass;
use torus_client::address::{Address, AddressError, DEFAULT_PORT};
use torus_client::records::to_json;
use torus_client::size::StoreSize;

use super::ports::{HTTP_PORT, Ports};

/// Settings of one daemon, which no other inherits.
const OWN: [&str; 12] = [
    "data-dir",
    "size",
    "class",
    "no-storage",
    "peer-address",
    "listen-address",
    "http-address",
    "moved-from",
    "join",
    "token",
    "token-file",
    // The command adds the peer itself, when it replaces another one in the same step.
    "auto-join",
];
/// Stays with `torusd.service`, whichever disk that serves.
const NBD_ADDRESS: &str = "nbd-address";

/// A configuration file of `torusd`.
#[derive(Clone, Debug)]
pub(super) struct Config {
    text: String,
    /// In the order of the file.
    entries: Vec<Entry>,
    pub(super) peer_address: Option<Address>,
    pub(super) listen_address: Option<Address>,
    pub(super) http_address: Option<Address>,
}

#[derive(Clone, Debug)]
struct Entry {
    key: String,
    /// As on the command line; a list has several.
    values: Vec<String>,
    /// From the start of the key to the end of the value.
    span: Range<usize>,
}

/// What is particular to a new daemon.
pub(super) struct Settings<'a> {
    pub(super) dir: &'a Path,
    pub(super) size: StoreSize,
    pub(super) class: Option<&'a DiskClass>,
    pub(super) address: &'a Address,
    pub(super) ports: Ports,
    pub(super) join: &'a [Address],
}

impl Config {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let table = DeTable::parse(text).map_err(|error| error.message().to_owned())?;
        let entries = table.get_ref().iter().map(|(key, value)| Entry {
            key: key.get_ref().to_string(),
            values: texts(value.get_ref()),
            span: key.span().start..value.span().end,
        });
        let mut entries: Vec<Entry> = entries.collect();
        entries.sort_by_key(|entry| entry.span.start);
        let address = |key| {
            let address = values(&entries, key).first().map(|text| text.parse()).transpose();
            address.map_err(|error: AddressError| error.to_string())
        };
        Ok(Self {
            text: text.to_owned(),
            peer_address: address("peer-address")?,
            listen_address: address("listen-address")?,
            http_address: address("http-address")?,
            entries,
        })
    }

    pub(super) fn value(&self, key: &str) -> Option<&str> {
        values(&self.entries, key).first().map(String::as_str)
    }

    pub(super) fn is_set(&self, flag: &str) -> bool {
        self.value(flag) == Some("true")
    }

    pub(super) fn is_insecure(&self) -> bool {
        self.is_set("insecure") || self.is_set("insecure-network")
    }

    /// By default it is the `StateDirectory` of `torusd.service`. A service runs in the root directory.
    pub(super) fn data_dir(&self) -> PathBuf {
        Path::new("/").join(self.value("data-dir").unwrap_or("/var/lib/torus"))
    }

    pub(super) fn join(&self) -> Result<Vec<Address>, AddressError> {
        let lists = values(&self.entries, "join").iter();
        lists.flat_map(|list| list.split(',')).map(str::parse).collect()
    }

    /// The address of the peer; `None` if the daemon determines it.
    pub(super) fn address(&self) -> Option<&Address> {
        let specific = self.listen_address.as_ref().filter(|address| !address.is_unspecified());
        self.peer_address.as_ref().or(specific)
    }

    pub(super) fn ports(&self) -> Ports {
        let address = self.peer_address.as_ref().or(self.listen_address.as_ref());
        let http = self.http_address.as_ref().map_or(HTTP_PORT, Address::port);
        Ports {
            peer: address.map_or(DEFAULT_PORT, Address::port),
            http: (!self.is_set("no-http")).then_some(http),
        }
    }

    /// Where a daemon of this host serves HTTP on this port.
    pub(super) fn http_address_at(&self, port: u16) -> Address {
        let local = Address::new(Ipv4Addr::LOCALHOST.into(), port);
        self.http_address.as_ref().map_or(local, |address| address.with_port(port))
    }

    /// The file of a further daemon on this host.
    pub(super) fn for_added(&self, settings: &Settings) -> String {
        let mut text = "# Written by 'torusctl disk'. The keys are those of ../torusd.toml, whose \
                        settings were copied.\n"
            .to_owned();
        for Entry { key, span, .. } in &self.entries {
            if key != NBD_ADDRESS && !OWN.contains(&key.as_str()) {
                text.push_str(&format!("{}\n", &self.text[span.clone()]));
            }
        }
        let listen = self.listen_address.as_ref().map(|it| it.with_port(settings.ports.peer));
        // Without an address, the daemon would take another port at each start.
        let http = settings.ports.http.map(|port| self.http_address_at(port));
        text + &settings.lines(listen.as_ref(), http.as_ref())
    }

    /// This file for another disk. It keeps its comments and its ports.
    pub(super) fn for_first(&self, settings: &Settings) -> String {
        let mut text = self.text.clone();
        for entry in self.entries.iter().rev().filter(|entry| OWN.contains(&entry.key.as_str())) {
            let line_break = usize::from(text[entry.span.end..].starts_with('\n'));
            text.replace_range(entry.span.start..entry.span.end + line_break, "");
        }
        let lines = settings.lines(self.listen_address.as_ref(), self.http_address.as_ref());
        format!("{}\n\n{lines}", text.trim_end())
    }
}

impl Settings<'_> {
    fn lines(&self, listen: Option<&Address>, http: Option<&Address>) -> String {
        let size = match self.size {
            StoreSize::Bytes(bytes) => format!("{bytes}B"),
            StoreSize::Percent(percent) => format!("{percent}%"),
        };
        let join: Vec<&str> = self.join.iter().map(Address::as_str).collect();
        let values = [
            ("data-dir", to_json(self.dir.to_string_lossy())),
            ("size", to_json(size)),
            ("class", to_json(self.class.map(ToString::to_string))),
            ("peer-address", to_json(self.address.as_str())),
            ("listen-address", to_json(listen.map(Address::as_str))),
            ("http-address", to_json(http.map(Address::as_str))),
            ("join", to_json(join)),
        ];
        // JSON strings without control characters are basic strings of TOML.
        let line = |(key, value): &(&str, Value)| format!("{key} = {value}\n");
        values.iter().filter(|(_, value)| !value.is_null()).map(line).collect()
    }
}

fn values<'a>(entries: &'a [Entry], key: &str) -> &'a [String] {
    entries.iter().find(|entry| entry.key == key).map_or(&[], |entry| &entry.values)
}

/// The settings that are read here are strings, lists of strings, and flags.
fn texts(value: &DeValue) -> Vec<String> {
    match value {
        DeValue::String(text) => vec![text.to_string()],
        DeValue::Boolean(is_set) => vec![is_set.to_string()],
        DeValue::Array(items) => items.iter().flat_map(|item| texts(item.get_ref())).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    const HOST: &str = r#"# The first disk.
size = "20GiB"
zone = 'rack "7"' # upstairs
peer-address = "node2"
listen-address = "0.0.0.0:40000"
join = [
    "node1:40000",
    "node3,node4",
]
token = "secret"
http-address = "[::]:9000"
nbd-address = "10.0.0.2:10809"
auto-join = true
future-option = 7"#;

    fn derive(host: &str, dir: &str, port: u16, by: fn(&Config, &Settings) -> String) -> String {
        let host = Config::parse(host).unwrap();
        let http = host.ports().http.map(|http| http + (port - DEFAULT_PORT));
        let settings = Settings {
            dir: Path::new(dir),
            size: StoreSize::Percent(80),
            class: None,
            address: &format!("node2:{port}").parse().unwrap(),
            ports: Ports { peer: port, http },
            join: &["node3".parse().unwrap()],
        };
        by(&host, &settings)
    }

    #[test]
    fn a_further_daemon_inherits_all_but_the_settings_of_a_single_one() {
        expect![[r#"
            # Written by 'torusctl disk'. The keys are those of ../torusd.toml, whose settings were copied.
            zone = 'rack "7"'
            future-option = 7
            data-dir = "/srv/b"
            size = "80%"
            peer-address = "node2:40002"
            listen-address = "0.0.0.0:40002"
            http-address = "[::]:9002"
            join = ["node3:40000"]
        "#]]
        .assert_eq(&derive(HOST, "/srv/b", 40002, Config::for_added));
    }

    #[test]
    fn a_further_daemon_has_a_fixed_http_port_unless_the_host_serves_none() {
        let http = |host| {
            let text = derive(host, "/srv/b", 40001, Config::for_added);
            Config::parse(&text).unwrap().http_address.map(|address| address.to_string())
        };
        assert_eq!(http("").as_deref(), Some("127.0.0.1:4081"));
        assert_eq!(http("no-http = true"), None);
    }

    #[test]
    fn the_first_daemon_keeps_its_comments_and_ports() {
        expect![[r#"
            # The first disk.
            zone = 'rack "7"' # upstairs
            nbd-address = "10.0.0.2:10809"
            future-option = 7

            data-dir = "/srv/b"
            size = "80%"
            peer-address = "node2:40000"
            listen-address = "0.0.0.0:40000"
            http-address = "[::]:9000"
            join = ["node3:40000"]
        "#]]
        .assert_eq(&derive(HOST, "/srv/b", 40000, Config::for_first));
    }

    #[test]
    fn a_path_is_read_as_it_was_written() {
        let dir = r#"/srv/a "b" 'c' \n 100% $HOME # ü"#;
        let config = Config::parse(&derive("", dir, 40001, Config::for_added)).unwrap();
        assert_eq!(config.data_dir(), Path::new(dir));
    }

    #[test]
    fn settings_are_read_as_the_daemon_reads_them() {
        assert_eq!(Config::parse(HOST).unwrap().join().unwrap().len(), 3);
        let config = Config::parse("listen-address = '0.0.0.0:5000'\ninsecure = false").unwrap();
        assert_eq!((config.address(), config.ports().peer), (None, 5000));
        assert_eq!(config.data_dir(), Path::new("/var/lib/torus"));
        assert!(!config.is_insecure());
        assert!(Config::parse("insecure-network = true").unwrap().is_insecure());
        assert!(Config::parse("peer-address = 'a b'").is_err());
    }
}
