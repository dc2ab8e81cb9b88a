//! Who may use the volumes that `torusblk nbdserve` and `torusd` serve over NBD.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use torus_client::Failure;
use torus_dial::small_file;
use torus_nbd::Tls;

#[derive(Clone, Debug, Args)]
pub struct NbdSecurity {
    /// Require TLS and a certificate from NBD clients. DIR has server-cert.pem, server-key.pem, and
    /// ca-cert.pem, which signs the clients' certificates.
    #[arg(long, value_name = "DIR", env = "TORUS_NBD_TLS")]
    nbd_tls: Option<PathBuf>,
    /// Let other hosts use NBD without TLS. Anyone who can reach the port can read and write the volumes.
    #[arg(long, env = "TORUS_INSECURE_NBD", value_parser = clap::builder::BoolishValueParser::new())]
    insecure_nbd: bool,
}

impl NbdSecurity {
    /// The certificates for a server that listens on one of these addresses, if it uses TLS.
    pub fn tls_for(&self, addresses: &[SocketAddr]) -> Result<Option<Tls>, Failure> {
        if let Some(directory) = &self.nbd_tls {
            let read = |path: &Path| small_file::read(path, small_file::SIZE_MAX);
            return Ok(Some(Tls::from_directory_with(directory, read)?));
        }
        let is_remote = |address: &&SocketAddr| !address.ip().to_canonical().is_loopback();
        match addresses.iter().find(is_remote) {
            Some(address) if !self.insecure_nbd => Err(Failure::usage(format!(
                "everyone who can connect to {address} could read and write the volumes: require TLS with \
                     --nbd-tls DIR, use an address of this host only, or insist with --insecure-nbd"
            ))),
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_is_for_this_host_unless_the_user_insists() {
        let is_allowed = |address: &str, insecure_nbd| {
            let security = NbdSecurity { nbd_tls: None, insecure_nbd };
            security.tls_for(&[address.parse().unwrap()]).is_ok()
        };
        let local = ["127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1"];
        assert!(local.into_iter().all(|address| is_allowed(address, false)));
        let remote = ["0.0.0.0:1", "10.0.0.1:1", "[::]:1"];
        assert!(!remote.into_iter().any(|address| is_allowed(address, false)));
        assert!(is_allowed("0.0.0.0:1", true));
    }
}
