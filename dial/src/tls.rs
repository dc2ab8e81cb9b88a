//! TLS 1.3 with certificates of the cluster's [authority](crate::Authority) on both sides.
//!
//! All protocols of a daemon share one port. The client names the one that it wants in the first message of
//! the handshake (ALPN), so that the daemon can choose the right thread before the handshake.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, Resumption, UnbufferedClientConnection, WebPkiServerVerifier,
};
use rustls::crypto::{CryptoProvider, aws_lc_rs, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert, UnbufferedServerConnection,
    WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme, SupportedCipherSuite,
};
use tokio::net::TcpStream;
use uuid::Uuid;

pub(crate) use self::handshake::Side;
pub use self::stream::{TlsReader, TlsStream, TlsWriter};
use crate::authority::fingerprint_of;
use crate::{Authority, Credentials, CredentialsError, Identity};

/// A client does not tell daemons which authorities it trusts if there are more. Their names take 61 bytes each,
/// and daemons accept a first message of 4 KiB.
const NAMES_MAX: usize = 24;

/// The client's end of a connection.
pub(crate) type ClientStream = TlsStream<UnbufferedClientConnection>;
/// The server's end of a connection.
pub(crate) type ServerStream = TlsStream<UnbufferedServerConnection>;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Blocks.
    Data,
    /// Raft, and calls of other members.
    Member,
    /// Calls of clients.
    Client,
    /// Requests for credentials. Only here the client may have no certificate.
    Credentials,
}

impl Protocol {
    const ALL: [Self; 4] = [Self::Data, Self::Member, Self::Client, Self::Credentials];

    /// Its name in the handshake.
    fn name(self) -> &'static [u8] {
        match self {
            Self::Data => b"torus-data/1",
            Self::Member => b"torus-member/1",
            Self::Client => b"torus-client/1",
            Self::Credentials => b"torus-credentials/1",
        }
    }

    /// How much to receive at once, in bytes.
    fn read_ahead(self) -> usize {
        if self == Self::Data { 128 << 10 } else { 8 << 10 }
    }

    /// The protocol that a client asks for in these first bytes of a connection. `None` if the message is
    /// not complete.
    ///
    /// # Errors
    /// If this is not the start of a handshake, or no protocol of ours.
    pub fn of_client(mut first: &[u8]) -> io::Result<Option<Self>> {
        let mut acceptor = Acceptor::default();
        acceptor.read_tls(&mut first)?;
        let accepted = acceptor.accept().map_err(|(error, _)| io::Error::other(error))?;
        let Some(accepted) = accepted else { return Ok(None) };
        let hello = accepted.client_hello();
        let names: Vec<_> = hello.alpn().into_iter().flatten().collect();
        let found = Self::ALL.into_iter().find(|protocol| names.contains(&protocol.name()));
        found.map(Some).ok_or_else(|| io::Error::other("the client asked for an unknown protocol"))
    }
}

/// The client's side of TLS.
#[derive(Clone)]
pub struct TlsClient {
    config: Arc<ClientConfig>,
    /// Whether it has a user's credentials for more than one cluster.
    pub(crate) has_several_clusters: bool,
}

/// The server's side of TLS.
#[derive(Clone)]
pub struct TlsServer {
    authenticated: Arc<ServerConfig>,
    /// The client may have no certificate.
    open: Arc<ServerConfig>,
}

/// Both sides for a peer with this ID. It has a certificate of each authority, and trusts all of them.
///
/// # Errors
/// If the operating system has no random numbers.
pub fn peer_tls(
    authorities: &[Arc<Authority>],
    id: Uuid,
) -> Result<(TlsClient, TlsServer), CredentialsError> {
    let own = authorities.iter().map(|authority| {
        let name = subject(authority.certificate())?;
        Ok::<_, CredentialsError>((name, certified(authority.issue_to_peer(id)?)?))
    });
    let own = Arc::new(PeerCertificates(own.collect::<Result<_, _>>()?));
    let roots = Arc::new(roots(authorities.iter().map(|it| it.certificate()))?);
    let client = TlsClient::new(Accepted::known(Arc::clone(&roots))?, Arc::clone(&own) as _)?;
    let verifier = || WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
    let server = |verifier| {
        let config = ServerConfig::builder_with_provider(provider());
        let config = config.with_protocol_versions(&[&TLS13])?;
        let config = config.with_client_cert_verifier(Arc::new(AnyBeginning(verifier)));
        let mut config = config.with_cert_resolver(Arc::clone(&own) as _);
        config.alpn_protocols = Protocol::ALL.map(|protocol| protocol.name().to_vec()).into();
        // A resumed session would not check the certificates again.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.enable_secret_extraction = true;
        Ok::<_, Error>(Arc::new(config))
    };
    let open = verifier().allow_unauthenticated();
    let (authenticated, open) =
        (server(build(verifier().build())?)?, server(build(open.build())?)?);
    Ok((client, TlsServer { authenticated, open }))
}

impl TlsServer {
    /// Performs the handshake. Returns who the client is: nobody only with [`Protocol::Credentials`].
    ///
    /// # Errors
    /// If the client has no valid certificate, or the connection breaks.
    pub async fn accept(
        &self,
        stream: TcpStream,
        protocol: Protocol,
    ) -> io::Result<(ServerStream, Option<Identity>)> {
        let is_open = protocol == Protocol::Credentials;
        let config = if is_open { &self.open } else { &self.authenticated };
        let connection = UnbufferedServerConnection::new(Arc::clone(config));
        let connection = connection.map_err(io::Error::other)?;
        let stream = stream::open(connection, stream, protocol.read_ahead()).await?;
        // The client could have sent another first message than the one that was peeked at.
        if stream.reader().protocol != protocol.name() {
            return Err(io::Error::other("the client has changed the protocol"));
        }
        let identity = stream.reader().certificates.first().and_then(identity_of);
        if identity.is_none() && !is_open {
            return Err(io::Error::other("the client's certificate names nobody"));
        }
        Ok((stream, identity))
    }
}

fn identity_of(certificate: &CertificateDer<'_>) -> Option<Identity> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    Identity::from_names(certificate.valid_dns_names())
}

impl TlsClient {
    /// For a user with these credentials, each for another cluster.
    ///
    /// # Errors
    /// If some cannot be used.
    pub fn for_user(credentials: Vec<Credentials>) -> Result<Self, CredentialsError> {
        let roots = roots(credentials.iter().map(|it| &it.authority))?;
        let has_several_clusters =
            credentials.windows(2).any(|it| it[0].authority != it[1].authority);
        let own = credentials.into_iter().map(|it| Ok((subject(&it.authority)?, certified(it)?)));
        let own = UserCertificates(own.collect::<Result<_, Error>>()?);
        let client = Self::new(Accepted::known(Arc::new(roots))?, Arc::new(own))?;
        Ok(Self { has_several_clusters, ..client })
    }

    /// For someone without credentials, who may only ask for some. With `authority`, its fingerprint, only
    /// peers of that cluster are accepted.
    ///
    /// # Errors
    /// None that a caller could cause.
    pub fn for_stranger(authority: Option<Uuid>) -> Result<Self, CredentialsError> {
        Self::new(
            Arc::new(Accepted::Fingerprint(authority)),
            Arc::new(UserCertificates(Vec::new())),
        )
    }

    fn new(
        verifier: Arc<dyn ServerCertVerifier>,
        own: Arc<dyn ResolvesClientCert>,
    ) -> Result<Self, CredentialsError> {
        let config = ClientConfig::builder_with_provider(provider());
        let config = config.with_protocol_versions(&[&TLS13])?;
        let config = config.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = config.with_client_cert_resolver(own);
        config.resumption = Resumption::disabled();
        config.enable_secret_extraction = true;
        Ok(Self { config: Arc::new(config), has_several_clusters: false })
    }

    /// Performs the handshake. The server must be a peer with this DNS name.
    ///
    /// # Errors
    /// If it is another one, or the connection breaks.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        name: String,
        protocol: Protocol,
    ) -> io::Result<ClientStream> {
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let protocols = vec![protocol.name().to_vec()];
        let config = Arc::clone(&self.config);
        let connection = UnbufferedClientConnection::new_with_alpn(config, name, protocols);
        let connection = connection.map_err(io::Error::other)?;
        stream::open(connection, stream, protocol.read_ahead()).await.map_err(explain)
    }
}

/// Says in words of the user why a handshake failed.
fn explain(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    let text = match cause {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the daemon belongs to a cluster for which there are no credentials here"
        }
        Some(Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        )) => "the daemon's certificate is not valid now; check the clocks of both hosts",
        Some(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => "another daemon has this address",
        Some(Error::InvalidMessage(_)) => {
            "the daemon does not use TLS; was it started with --insecure?"
        }
        _ => return error,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            fastest_aes(),
            aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384,
            aws_lc_rs::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..aws_lc_rs::default_provider()
    })
}

/// The cipher suite that takes the least CPU time. Where a processor has the newer AES instructions but not AVX-512, as
/// most of AMD's, `ring` is twice as fast as aws-lc.
fn fastest_aes() -> SupportedCipherSuite {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f") {
        return ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
    }
    aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256
}

/// The result of building a verifier. It fails only without any authority.
fn build<T, E: std::fmt::Display>(built: Result<T, E>) -> Result<T, Error> {
    built.map_err(|error| Error::General(error.to_string()))
}

fn roots<'a>(
    authorities: impl IntoIterator<Item = &'a CertificateDer<'static>>,
) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    Ok(roots)
}

/// The name of an authority, as servers list it.
fn subject(authority: &CertificateDer<'static>) -> Result<DistinguishedName, Error> {
    let missing = Error::General("an authority without a name".to_owned());
    roots([authority])?.subjects().pop().ok_or(missing)
}

impl Credentials {
    /// Whom they belong to.
    pub fn identity(&self) -> Option<Identity> {
        identity_of(&self.certificate)
    }

    /// Whether the time of their certificate is over.
    pub fn have_expired(&self) -> bool {
        self.have_expired_at(UnixTime::now())
    }

    /// Whether every daemon whose clock agrees with that of this host accepts them.
    pub fn are_valid(&self) -> bool {
        self.verify(UnixTime::now()).is_ok()
    }

    fn have_expired_at(&self, now: UnixTime) -> bool {
        matches!(
            self.verify(now),
            Err(Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. }
            ))
        )
    }

    fn verify(&self, now: UnixTime) -> Result<ClientCertVerified, Error> {
        let roots = Arc::new(roots([&self.authority])?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
        build(verifier.build())?.verify_client_cert(&self.certificate, &[], now)
    }
}

fn certified(credentials: Credentials) -> Result<Arc<CertifiedKey>, Error> {
    let Credentials { certificate, authority, key } = credentials;
    CertifiedKey::from_der(vec![certificate, authority], key, &provider()).map(Arc::new)
}

/// The certificates of a user, by the authority that has signed them.
#[derive(Debug)]
struct UserCertificates(Vec<(DistinguishedName, Arc<CertifiedKey>)>);

impl ResolvesClientCert for UserCertificates {
    fn resolve(&self, accepted: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let found = self.0.iter().find(|(authority, _)| accepted.contains(&authority.as_ref()));
        found.map(|(_, certificate)| Arc::clone(certificate))
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// The certificates of a peer, by the authority that has signed them. The first authority is the newest.
#[derive(Debug)]
struct PeerCertificates(Vec<(DistinguishedName, Arc<CertifiedKey>)>);

impl PeerCertificates {
    /// The one for somebody who trusts the authorities with these names, as far as is known.
    fn choose<'a>(&self, trusted: impl Iterator<Item = &'a [u8]>) -> Option<Arc<CertifiedKey>> {
        let known = |name: &[u8]| self.0.iter().position(|(own, _)| own.as_ref() == name);
        let chosen = trusted.filter_map(known).min().unwrap_or_default();
        self.0.get(chosen).map(|(_, certificate)| Arc::clone(certificate))
    }
}

impl ResolvesServerCert for PeerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let trusted = hello.certificate_authorities().unwrap_or_default();
        self.choose(trusted.iter().map(AsRef::as_ref))
    }
}

impl ResolvesClientCert for PeerCertificates {
    fn resolve(&self, trusted: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.choose(trusted.iter().copied())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Calls `verify` with the present time, or with the beginning of the certificate if that is later: one of the clocks
/// was wrong then. The authority has signed the certificate all the same, so waiting would protect nobody.
fn from_any_beginning<T>(
    now: UnixTime,
    verify: impl Fn(UnixTime) -> Result<T, Error>,
) -> Result<T, Error> {
    match verify(now) {
        Err(Error::InvalidCertificate(CertificateError::NotValidYetContext {
            not_before, ..
        })) => verify(not_before),
        verified => verified,
    }
}

/// Accepts the clients that another verifier accepts, also those whose certificate has not begun.
#[derive(Debug)]
struct AnyBeginning(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AnyBeginning {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        from_any_beginning(now, |now| self.0.verify_client_cert(certificate, chain, now))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// The daemons that a client accepts.
#[derive(Debug)]
enum Accepted {
    /// Those with a certificate of known authorities. Daemons are told the names of these, as they have
    /// certificates of two while one replaces the other.
    Known(Arc<WebPkiServerVerifier>, Vec<DistinguishedName>),
    /// Those of the cluster whose authority has this fingerprint, or of any cluster.
    Fingerprint(Option<Uuid>),
}

impl Accepted {
    fn known(roots: Arc<RootCertStore>) -> Result<Arc<Self>, Error> {
        let mut names = roots.subjects();
        if names.len() > NAMES_MAX {
            names.clear();
        }
        Ok(Arc::new(Self::Known(verifier(roots)?, names)))
    }
}

fn verifier(roots: Arc<RootCertStore>) -> Result<Arc<WebPkiServerVerifier>, Error> {
    build(WebPkiServerVerifier::builder_with_provider(roots, provider()).build())
}

impl ServerCertVerifier for Accepted {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |known: &WebPkiServerVerifier, chain| {
            from_any_beginning(now, |now| {
                known.verify_server_cert(certificate, chain, name, ocsp, now)
            })
        };
        let expected = match self {
            Self::Known(known, _) => return verify(known, chain),
            Self::Fingerprint(expected) => expected,
        };
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let authority = chain.last().ok_or_else(|| unknown.clone())?;
        if expected.is_some_and(|expected| expected != fingerprint_of(authority)) {
            return Err(unknown);
        }
        let roots = Arc::new(roots([&authority.clone().into_owned()])?);
        let known = verifier(roots)?;
        verify(&known, &[])
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not used".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        match self {
            Self::Known(_, names) if !names.is_empty() => Some(names),
            Self::Known(..) | Self::Fingerprint(_) => None,
        }
    }
}

#[cfg(feature = "bench")]
pub mod bench;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handshake;
mod receive;
mod record;
mod stream;
#[cfg(test)]
mod tests;
