//! Who may use the volumes that `torusblk nbdserve` and `torusd` serve over NBD.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use torus_client::Failure;
use torus_client::certificates::{Certificates, File};
use torus_client::expiry::announce;
use torus_dial::expiry::Lifetime;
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
    /// The certificates for a server that listens on one of these addresses, if it uses TLS. SIGHUP reloads them.
    pub fn tls_for(&self, addresses: &[SocketAddr]) -> Result<Option<Tls>, Failure> {
        if let Some(directory) = &self.nbd_tls {
            let files = &[File::Server, File::Authorities];
            let certificates =
                Certificates { option: "nbd-tls", directory: directory.clone(), files };
            return certificates.serve(load, Tls::replace).map(Some);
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

fn load(directory: &Path) -> Result<Tls, Failure> {
    Ok(Tls::from_directory_with(directory, small_file::read_pem)?.on_client(check_client))
}

/// After the end of its certificate, the failed handshake of a client says why.
fn check_client(certificate: &[u8]) {
    if let Some(lifetime) = Lifetime::of_certificate(certificate) {
        let advice = "give it a new one; 'openssl x509 -enddate' tells which client has this one";
        announce("the certificate of an NBD client", lifetime, advice);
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
