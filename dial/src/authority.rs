//! The certificate authority of a cluster: a key that every peer keeps.
//!
//! The authority's certificate follows from the key, so the key is all that peers store. They sign their
//! own certificates, which exist only in memory.
//!
//! No certificate depends on the clock of the host that signs it, except for the end of a user's. A clock that
//! was wrong for a moment would otherwise lock somebody out for as long as it was wrong by.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use time::OffsetDateTime;
use uuid::{Builder, Uuid};

use crate::Identity;

/// When the certificates of authorities and peers begin and end. Those of users begin at the same time.
fn lifetime() -> (OffsetDateTime, OffsetDateTime) {
    (date_time_ymd(2026, 1, 1), date_time_ymd(2126, 1, 1))
}

/// Keys or certificates that cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialsError {
    /// The text is damaged, or not what it should be.
    #[error("there is no usable {what}")]
    Missing { what: &'static str },
    #[error("the key cannot be used")]
    Key(#[from] rcgen::Error),
    #[error("the certificate cannot be used")]
    Certificate(#[from] rustls::Error),
}

/// The authority that signs all certificates of a cluster.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    certificate_pem: String,
}

/// A certificate with its key, and the authority that has signed it.
#[derive(Debug)]
pub struct Credentials {
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) authority: CertificateDer<'static>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// 122 bits of the SHA-256, as a UUID. That of an authority's certificate identifies the authority.
pub fn fingerprint_of(bytes: &[u8]) -> Uuid {
    let digest = digest(&SHA256, bytes);
    let half = digest.as_ref().first_chunk().copied().unwrap_or_default();
    Builder::from_custom_bytes(half).into_uuid()
}

impl Authority {
    /// Creates the authority of a new cluster.
    ///
    /// # Errors
    /// If the operating system has no random numbers.
    pub fn generate() -> Result<Self, CredentialsError> {
        Self::from_key(KeyPair::generate_for(&PKCS_ED25519)?)
    }

    /// The authorities with these [keys](Self::key_pem).
    ///
    /// # Errors
    /// If `pem` does not consist of at least one such key.
    pub fn from_key_pem(pem: &str) -> Result<Vec<Arc<Self>>, CredentialsError> {
        let keys = pem.trim_end().split_inclusive("-----END PRIVATE KEY-----");
        let authority = |key: &str| {
            let key = KeyPair::from_pkcs8_pem_and_sign_algo(key.trim_start(), &PKCS_ED25519)?;
            Self::from_key(key).map(Arc::new)
        };
        let all: Vec<_> = keys.map(authority).collect::<Result<_, _>>()?;
        if all.is_empty() { Err(CredentialsError::Missing { what: "key" }) } else { Ok(all) }
    }

    fn from_key(key: KeyPair) -> Result<Self, CredentialsError> {
        let mut params = CertificateParams::default();
        // Every peer makes the same certificate of the key, so nothing in it may depend on the time.
        (params.not_before, params.not_after) = lifetime();
        // Clients with credentials for several clusters choose by this name.
        let name = format!("Torus cluster {}", fingerprint_of(key.public_key_raw()).simple());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?;
        Ok(Self {
            certificate: certificate.der().clone(),
            certificate_pem: certificate.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// The secret key, in PEM. Whoever knows it can do everything in the cluster.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    pub(crate) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// 128 bits of an HMAC (RFC 2104) of `text`, which only peers can compute.
    pub fn tag(&self, text: &str) -> [u8; 16] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.key_pem().as_bytes());
        hmac::sign(&key, text.as_bytes()).as_ref().first_chunk().copied().unwrap_or_default()
    }

    /// Checks a [tag](Self::tag) in constant time.
    pub fn has_tagged(&self, text: &str, tag: &[u8]) -> bool {
        verify_slices_are_equal(&self.tag(text), tag).is_ok()
    }

    /// Identifies the authority.
    pub fn fingerprint(&self) -> Uuid {
        fingerprint_of(&self.certificate)
    }

    /// Makes credentials for a user, in PEM, which are valid for this time.
    ///
    /// # Errors
    /// If the operating system has no random numbers.
    pub fn issue(&self, identity: &Identity, valid: Duration) -> Result<String, CredentialsError> {
        let now = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
        let now = OffsetDateTime::UNIX_EPOCH.saturating_add(time::Duration::seconds(now));
        let valid = i64::try_from(valid.as_secs()).unwrap_or(i64::MAX);
        // The clock of a host without a battery may start anywhere.
        let end = now.max(lifetime().0).saturating_add(time::Duration::seconds(valid));
        let (certificate, key) = self.sign(identity, end)?;
        Ok(format!("{}{}{}", certificate.pem(), self.certificate_pem, key.serialize_pem()))
    }

    /// Makes credentials for a peer. They are valid as long as the authority: whoever could steal them could
    /// also steal its key.
    pub(crate) fn issue_to_peer(&self, id: Uuid) -> Result<Credentials, CredentialsError> {
        let (certificate, key) = self.sign(&Identity::Peer(id), lifetime().1)?;
        Ok(Credentials {
            certificate: certificate.der().clone(),
            authority: self.certificate.clone(),
            key: key.into(),
        })
    }

    fn sign(
        &self,
        identity: &Identity,
        end: OffsetDateTime,
    ) -> Result<(rcgen::Certificate, KeyPair), CredentialsError> {
        let mut params = CertificateParams::new(identity.names())?;
        (params.not_before, params.not_after) = (lifetime().0, end);
        params.distinguished_name.push(DnType::CommonName, identity.to_string());
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if matches!(identity, Identity::Peer(_)) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        // OpenSSL 3.0 cannot read the files of Ed25519 keys that this library writes.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((params.signed_by(&key, &self.issuer)?, key))
    }
}

impl Credentials {
    /// Reads what [`Authority::issue`] has made.
    ///
    /// # Errors
    /// If a part is missing or damaged.
    pub fn from_pem(pem: &str) -> Result<Self, CredentialsError> {
        let missing = |what| CredentialsError::Missing { what };
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let mut certificates = certificates.map_err(|_| missing("certificate"))?.into_iter();
        Ok(Self {
            certificate: certificates.next().ok_or(missing("certificate"))?,
            authority: certificates.next().ok_or(missing("certificate of the authority"))?,
            key: PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| missing("key"))?,
        })
    }

    /// The [fingerprint](Authority::fingerprint) of the authority that has made them.
    pub fn authority(&self) -> Uuid {
        fingerprint_of(&self.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_peer_derives_the_same_authority_from_the_key() {
        let first = Authority::generate().unwrap();
        let other = Authority::generate().unwrap();
        assert_ne!(first.fingerprint(), other.fingerprint());
        let both = Authority::from_key_pem(&(first.key_pem() + &other.key_pem())).unwrap();
        let both: Vec<_> = both.iter().map(|it| it.fingerprint()).collect();
        assert_eq!(both, [first.fingerprint(), other.fingerprint()]);
    }

    #[test]
    fn damaged_credentials_are_refused() {
        let authority = Authority::generate().unwrap();
        let pem = authority.issue(&Identity::new_admin("ann"), Duration::from_secs(60)).unwrap();
        assert_eq!(Credentials::from_pem(&pem).unwrap().authority(), authority.fingerprint());
        let parts: Vec<_> = pem.split_inclusive("-----END CERTIFICATE-----").collect();
        for part in [parts[0], &parts[..2].concat(), parts[2], "", &authority.key_pem()] {
            assert!(Credentials::from_pem(part).is_err(), "{part}");
        }
        for damaged in ["", &pem.replace("KEY", "CAT"), &(authority.key_pem() + "x")] {
            assert!(Authority::from_key_pem(damaged).is_err(), "{damaged}");
        }
    }
}
