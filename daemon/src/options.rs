//! The settings of a daemon. They are the options of `torusd` and the keys of its configuration file.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use torus_blockstore::DiskClass;
use torus_client::Failure;
use torus_client::address::Address;
use torus_client::credentials::token::JoinToken;
use torus_client::size::StoreSize;
use torus_frontend::nbd_address::NbdAddress;
use torus_frontend::nbd_security::NbdSecurity;

#[derive(Debug, Args)]
pub struct Options {
    /// Directory for blocks and metadata. It is created if it does not exist. The systemd service uses
    /// /var/lib/torus.
    #[arg(long, value_name = "DIR", env = "TORUS_DATA_DIR", default_value = "torus-data")]
    pub data_dir: PathBuf,
    /// Space for blocks: a size, or a share of the file system such as 80%. It is reserved at once.
    #[arg(
        long,
        value_name = "SIZE",
        env = "TORUS_SIZE",
        default_value = "20GiB",
        default_value_if("dev", "true", "2GiB")
    )]
    pub size: StoreSize,
    /// The address of this host that other daemons and clients connect to. To change it in a cluster, add
    /// --moved-from [default: 127.0.0.1:40000; with --join, this host's address in the network of that daemon]
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_PEER_ADDRESS")]
    pub peer_address: Option<Address>,
    /// The former --peer-address of this daemon. The cluster replaces it by the new one. If other hosts have moved
    /// too, name them with --join.
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_MOVED_FROM")]
    pub moved_from: Option<Address>,
    /// The address to listen on, if it differs from --peer-address.
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_LISTEN_ADDRESS")]
    pub listen_address: Option<Address>,
    /// Daemons of the cluster to join. Without it, the daemon waits for 'torusctl init'.
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_JOIN", value_delimiter = ',')]
    pub join: Vec<Address>,
    /// The token to join with: 'torusctl token create' prints one.
    #[arg(long, value_name = "TOKEN", env = "TORUS_TOKEN", hide_env_values = true)]
    pub token: Option<JoinToken>,
    /// The configuration file, if the token is in it.
    #[arg(skip)]
    pub token_origin: Option<PathBuf>,
    /// File with the token to join with.
    #[arg(long, value_name = "FILE", env = "TORUS_TOKEN_FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// Neither encrypt nor authenticate connections, to try Torus on one host. All daemons and clients of
    /// the cluster need this option.
    #[arg(long, env = "TORUS_INSECURE", value_parser = clap::builder::BoolishValueParser::new())]
    pub insecure: bool,
    /// Like --insecure, and let other hosts connect. Anyone who can reach the daemons has full access to all data.
    #[arg(long, env = "TORUS_INSECURE_NETWORK", value_parser = clap::builder::BoolishValueParser::new())]
    pub insecure_network: bool,
    #[command(flatten)]
    pub http: HttpOptions,
    /// Serve all volumes to NBD clients on this address [default: off; with --dev, 127.0.0.1:10809]
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_NBD_ADDRESS")]
    pub nbd_address: Option<NbdAddress>,
    #[command(flatten)]
    pub nbd_security: NbdSecurity,
    /// Store no blocks, and only vote on the metadata: a third vote for a cluster of two hosts.
    #[arg(
        long,
        env = "TORUS_NO_STORAGE",
        conflicts_with_all = ["size", "auto_join", "dev"],
        value_parser = clap::builder::BoolishValueParser::new()
    )]
    pub no_storage: bool,
    /// Store blocks as soon as the daemon has joined, without 'torusctl peer add'.
    #[arg(long, env = "TORUS_AUTO_JOIN", value_parser = clap::builder::BoolishValueParser::new())]
    pub auto_join: bool,
    /// Read blocks with ordinary system calls through the page cache, even where io_uring and direct I/O are available.
    #[arg(long, env = "TORUS_BUFFERED_READS", value_parser = clap::builder::BoolishValueParser::new())]
    pub buffered_reads: bool,
    /// The failure domain of this host, such as rack-7 or room-1/rack-7. Copies of a block are stored in different
    /// zones. Blocks move when it is changed.
    #[arg(long, value_name = "ZONE", env = "TORUS_ZONE")]
    pub zone: Option<String>,
    /// The class of this disk, which volumes can choose: ssd, hdd, or any other name. The blocks of such volumes move when it
    /// is changed [default: as before; at the first start, ssd or hdd as the kernel says]
    #[arg(long, value_name = "CLASS", env = "TORUS_CLASS")]
    pub class: Option<DiskClass>,
    /// The physical machine, such as the hypervisor of this host. Votes are spread over machines, and 'torusctl status'
    /// warns if copies share one [default: the running kernel]
    #[arg(long, value_name = "NAME", env = "TORUS_MACHINE", value_parser = machine)]
    pub machine: Option<String>,
    /// Directory with the programs that 'torusctl notify add --command' can name.
    #[arg(long, value_name = "DIR", env = "TORUS_NOTIFY_DIR", default_value = "/etc/torus/notify")]
    pub notify_dir: PathBuf,
    /// Send a copy of the audit trail to this socket of syslog or the journal, usually /dev/log.
    #[arg(long, value_name = "SOCKET", env = "TORUS_AUDIT_SYSLOG", conflicts_with = "dev")]
    pub audit_syslog: Option<PathBuf>,
    /// Try Torus without a cluster: serve a volume from memory over NBD. All data is lost when torusd
    /// stops. --size limits the memory for blocks, to 2GiB by default.
    #[arg(long, display_order = 100, conflicts_with_all = ["data_dir", "join", "auto_join", "zone", "class"])]
    pub dev: bool,
}

/// Where the web page and the metrics are served.
#[derive(Debug, Args)]
pub struct HttpOptions {
    /// Serve the console, the API, metrics and health checks on this address [default: 127.0.0.1:4080, or a free port]
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_HTTP_ADDRESS")]
    pub http_address: Option<Address>,
    /// Let other hosts use the console and the API, with TLS and 'torusctl login'. DIR has server-cert.pem and server-key.pem.
    #[arg(long, value_name = "DIR", env = "TORUS_HTTP_TLS")]
    pub http_tls: Option<PathBuf>,
    /// The addresses from which a reverse proxy connects. Then nobody sees the console without a login, and the audit trail has the addresses that the proxy names.
    #[arg(long, value_name = "IP", env = "TORUS_TRUSTED_PROXY", value_delimiter = ',')]
    pub trusted_proxy: Vec<IpAddr>,
    /// Serve nothing over HTTP.
    #[arg(long, env = "TORUS_NO_HTTP", value_parser = clap::builder::BoolishValueParser::new())]
    pub no_http: bool,
    #[command(flatten)]
    pub oidc: OidcOptions,
}

/// Single sign-on for the console.
#[derive(Debug, Args)]
pub struct OidcOptions {
    /// Let people log in to the console with this provider of OpenID Connect.
    #[arg(long, value_name = "URL", env = "TORUS_OIDC_ISSUER")]
    pub oidc_issuer: Option<String>,
    /// The ID of the console at that provider.
    #[arg(long, value_name = "ID", env = "TORUS_OIDC_CLIENT_ID")]
    pub oidc_client_id: Option<String>,
    /// File with the secret of that client, unless it is a public one.
    #[arg(long, value_name = "FILE", env = "TORUS_OIDC_SECRET_FILE")]
    pub oidc_secret_file: Option<PathBuf>,
    /// Where browsers find the console of this daemon. The provider must allow a redirect to URL/sso/callback.
    #[arg(long, value_name = "URL", env = "TORUS_OIDC_CONSOLE_URL")]
    pub oidc_console_url: Option<String>,
    /// The claim that has the groups of a person.
    #[arg(long, value_name = "NAME", env = "TORUS_OIDC_GROUPS_CLAIM", default_value = "groups")]
    pub oidc_groups_claim: String,
    /// The scopes to ask for, besides openid [default: those of profile, email and the groups claim that the provider offers]
    #[arg(long, value_name = "SCOPE", env = "TORUS_OIDC_SCOPES", value_delimiter = ',')]
    pub oidc_scopes: Vec<String>,
    /// A group whose members are admins.
    #[arg(long, value_name = "GROUP", env = "TORUS_OIDC_ADMINS")]
    pub oidc_admins: Vec<String>,
    /// A group whose members are operators.
    #[arg(long, value_name = "GROUP", env = "TORUS_OIDC_OPERATORS")]
    pub oidc_operators: Vec<String>,
    /// A group whose members are viewers.
    #[arg(long, value_name = "GROUP", env = "TORUS_OIDC_VIEWERS")]
    pub oidc_viewers: Vec<String>,
}

impl Options {
    /// Whether connections are in plain text.
    pub(crate) fn is_insecure(&self) -> bool {
        self.insecure || self.insecure_network || self.dev
    }

    /// Refuses settings that cannot work together.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if let Some(address) = self.peer_address.as_ref().filter(|it| it.is_unspecified()) {
            return Err(Failure::usage(format!(
                "other daemons cannot connect to {address}; set --peer-address to an address of this host, \
             and --listen-address to {address} to listen on all of its addresses"
            )));
        }
        if self.http.oidc.oidc_issuer.is_some() && self.is_insecure() {
            return Err(Failure::usage(
                "an insecure cluster has no logins; leave out --oidc-issuer",
            ));
        }
        if self.moved_from.is_some() && self.peer_address.is_none() {
            return Err(Failure::usage(
                "--moved-from needs the new address: add --peer-address HOST:PORT",
            ));
        }
        Ok(())
    }
}

/// Parses `--machine`.
fn machine(name: &str) -> Result<String, &'static str> {
    let is_valid = (1..=255).contains(&name.len()) && !name.contains(char::is_control);
    is_valid.then(|| name.to_owned()).ok_or("write a name of 1 to 255 bytes")
}
