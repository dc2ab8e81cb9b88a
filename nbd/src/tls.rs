//! TLS for NBD clients (section "TLS" of the protocol).

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::RwLock;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use webpki::EndEntityCert;

use crate::{Export, ExportError, ExportInfo, Exports, OpenError};

/// The reason why the certificates of a server cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    #[error("cannot read {}", .path.display())]
    File { path: PathBuf, source: pem::Error },
    #[error("the certificates in {} cannot be used", .directory.display())]
    Certificates { directory: PathBuf, source: rustls::Error },
    #[error("ca-cert.pem in {} cannot be used", .directory.display())]
    Authority { directory: PathBuf, source: VerifierBuilderError },
}

/// The exports for a client whose certificate names some of them, as URIs like `nbd:///disk`. The others do not
/// exist for it.
struct Limited {
    all: Arc<dyn Exports>,
    names: Vec<String>,
}

/// The exports that a client may use.
pub(crate) fn exports_for<S>(client: &TlsStream<S>, all: Arc<dyn Exports>) -> Arc<dyn Exports> {
    let certificate = certificate_of(client).and_then(|it| EndEntityCert::try_from(it).ok());
    let uris = certificate.iter().flat_map(|certificate| certificate.valid_uri_names());
    let names: Vec<_> =
        uris.filter_map(|uri| uri.strip_prefix("nbd:///").map(str::to_owned)).collect();
    if names.is_empty() { all } else { Arc::new(Limited { all, names }) }
}

impl Limited {
    fn check(&self, name: &str) -> Result<(), OpenError> {
        if self.names.iter().any(|known| known == name) { Ok(()) } else { Err(OpenError::Unknown) }
    }
}

#[async_trait]
impl Exports for Limited {
    async fn list(&self) -> Result<Vec<String>, ExportError> {
        let mut names = self.all.list().await?;
        names.retain(|name| self.names.contains(name));
        Ok(names)
    }

    async fn info(&self, name: &str) -> Result<ExportInfo, OpenError> {
        self.check(name)?;
        self.all.info(name).await
    }

    async fn open(&self, name: &str, contexts: &[String]) -> Result<Arc<dyn Export>, OpenError> {
        self.check(name)?;
        self.all.open(name, contexts).await
    }
}

/// The certificates of a server. Its clients need certificates too. Clones share the certificates.
#[derive(Clone)]
pub struct Tls {
    pub(crate) acceptor: Acceptor,
}

/// Starts TLS with the certificates that are current.
#[derive(Clone)]
pub(crate) struct Acceptor {
    current: Arc<RwLock<TlsAcceptor>>,
    on_client: fn(&[u8]),
}

impl Acceptor {
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let accepting = self.current.read().accept(stream);
        let client = accepting.await?;
        if let Some(certificate) = certificate_of(&client) {
            (self.on_client)(certificate);
        }
        Ok(client)
    }
}

fn certificate_of<S>(client: &TlsStream<S>) -> Option<&CertificateDer<'static>> {
    client.get_ref().1.peer_certificates()?.first()
}

impl Tls {
    /// Reads `server-cert.pem`, `server-key.pem`, and `ca-cert.pem`, which signs the certificates of the
    /// clients. QEMU and nbdkit use the same names.
    ///
    /// # Errors
    /// If a file is missing or damaged.
    pub fn from_directory(directory: &Path) -> Result<Self, TlsError> {
        Self::from_directory_with(directory, |path| fs::read(path))
    }

    /// The same with a function that reads a file, and may limit its size.
    ///
    /// # Errors
    /// If `read` fails, or a file is damaged.
    pub fn from_directory_with(
        directory: &Path,
        read: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<Self, TlsError> {
        let file = |name: &str| directory.join(name);
        let read = |path: &Path| read(path).map_err(pem::Error::Io);
        let failed = |path: &Path| {
            let path = path.to_owned();
            |source| TlsError::File { path, source }
        };
        let certificates = |path: PathBuf| {
            let found = read(&path).and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect());
            found.map_err(failed(&path))
        };
        let chain: Vec<_> = certificates(file("server-cert.pem"))?;
        let authorities: Vec<_> = certificates(file("ca-cert.pem"))?;
        let path = file("server-key.pem");
        let key = read(&path).and_then(|pem| PrivateKeyDer::from_pem_slice(&pem));
        let key = key.map_err(failed(&path))?;

        let unusable = |source| TlsError::Certificates { directory: directory.to_owned(), source };
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority).map_err(unusable)?;
        }
        let provider = Arc::new(default_provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        let clients = clients
            .build()
            .map_err(|source| TlsError::Authority { directory: directory.to_owned(), source })?;
        let config = ServerConfig::builder_with_provider(provider);
        let config = config.with_protocol_versions(&[&TLS13, &TLS12]).map_err(unusable)?;
        let config = config.with_client_cert_verifier(clients).with_single_cert(chain, key);
        let acceptor = TlsAcceptor::from(Arc::new(config.map_err(unusable)?));
        Ok(Self {
            acceptor: Acceptor { current: Arc::new(RwLock::new(acceptor)), on_client: |_| {} },
        })
    }

    /// Calls `on_client` with the certificate, in DER, of each client that is accepted.
    #[must_use]
    pub fn on_client(self, on_client: fn(&[u8])) -> Self {
        Self { acceptor: Acceptor { on_client, ..self.acceptor } }
    }

    /// Uses the certificates of `new` for new connections.
    pub fn replace(&self, new: Self) {
        let acceptor = new.acceptor.current.read().clone();
        *self.acceptor.current.write() = acceptor;
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}
