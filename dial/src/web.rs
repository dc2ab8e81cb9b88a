//! TLS for browsers. The operator supplies a certificate that they trust.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{Socket, small_file};

/// The server's side. Clones share the certificate.
#[derive(Clone)]
pub struct WebTls(Arc<RwLock<TlsAcceptor>>);

impl WebTls {
    /// Reads `server-cert.pem` and `server-key.pem`.
    ///
    /// # Errors
    /// If a file is missing or damaged, or the key belongs to another certificate.
    pub fn from_directory(directory: &Path) -> io::Result<Self> {
        let read = |name: &str| match small_file::read_text(&directory.join(name)) {
            Ok(text) => Ok(text.into_bytes()),
            Err(error) => Err(io::Error::other(format!("{name}: {error}"))),
        };
        let chain: Result<_, _> =
            CertificateDer::pem_slice_iter(&read("server-cert.pem")?).collect();
        let chain = chain.map_err(|error| io::Error::other(format!("server-cert.pem: {error}")))?;
        let key = PrivateKeyDer::from_pem_slice(&read("server-key.pem")?);
        let key = key.map_err(|error| io::Error::other(format!("server-key.pem: {error}")))?;
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key));
        let acceptor = Arc::new(config.map_err(io::Error::other)?).into();
        Ok(Self(Arc::new(RwLock::new(acceptor))))
    }

    /// Shows new connections the certificate of `new`.
    pub fn replace(&self, new: Self) {
        let acceptor = new.0.read().clone();
        *self.0.write() = acceptor;
    }

    /// Performs the handshake.
    ///
    /// # Errors
    /// If the client refuses the certificate, or the connection breaks.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Box<dyn Socket>> {
        let accepting = self.0.read().accept(stream);
        Ok(Box::new(accepting.await?))
    }
}
