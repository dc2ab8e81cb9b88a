//! The authorities of the cluster. There is one, and a second one while it replaces the first.
//!
//! This daemon has a certificate of each, and accepts the certificates of both. So all connections go on
//! while the peers and the users get new ones.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard};
use torus_blockstore::{DataFile, PeerIdentity};
use torus_client::Failure;
use torus_client::credentials::request::Answer;
use torus_dial::{
    Authority, CredentialsError, Identity, Security, TlsServer, peer_tls, secure_process,
};
use torus_metadata::AuthorityId;
use uuid::Uuid;

use crate::outdated::Outdated;

pub(crate) struct Authorities {
    /// The data directory has their keys. The first one signs.
    identity: Arc<PeerIdentity>,
    current: RwLock<Current>,
}

struct Current {
    /// At least one.
    all: Vec<Arc<Authority>>,
    tls: TlsServer,
    outdated: Outdated,
}

/// Secures the connections that this process makes from now on.
fn secure(all: Vec<Arc<Authority>>, peer: Uuid) -> Result<Current, CredentialsError> {
    let (client, tls) = peer_tls(&all, peer)?;
    secure_process(Security::Tls(client));
    Ok(Current { all, tls, outdated: Outdated::new() })
}

impl Authorities {
    /// `all` are those in the data directory.
    pub(crate) fn new(
        identity: &Arc<PeerIdentity>,
        all: Vec<Arc<Authority>>,
    ) -> Result<Self, Failure> {
        let current = RwLock::new(secure(all, identity.peer().0)?);
        let authorities = Self { identity: Arc::clone(identity), current };
        identity.remember(DataFile::Authority, authorities.keys().into_bytes());
        Ok(authorities)
    }

    fn current(&self) -> RwLockReadGuard<'_, Current> {
        self.current.read()
    }

    pub(crate) fn tls(&self) -> TlsServer {
        self.current().tls.clone()
    }

    /// The content of the file.
    pub(crate) fn keys(&self) -> String {
        self.current().all.iter().map(|authority| authority.key_pem()).collect()
    }

    /// The first one signs.
    pub(crate) fn all(&self) -> Vec<Arc<Authority>> {
        self.current().all.clone()
    }

    /// The first one signs.
    pub(crate) fn ids(&self) -> Vec<AuthorityId> {
        self.current().all.iter().map(|it| AuthorityId(it.fingerprint())).collect()
    }

    /// The one that signs.
    pub(crate) fn signer(&self) -> AuthorityId {
        AuthorityId(self.current().all[0].fingerprint())
    }

    /// Makes credentials, in PEM.
    pub(crate) fn issue(
        &self,
        identity: &Identity,
        valid: Duration,
    ) -> Result<String, CredentialsError> {
        self.current().all[0].issue(identity, valid)
    }

    /// A user has connected with credentials of this authority.
    pub(crate) fn note(&self, user: &Identity, address: IpAddr, authority: Option<Uuid>) {
        let current = self.current();
        if authority != Some(current.all[0].fingerprint()) {
            current.outdated.note(format!("{user} at {address}"));
        }
    }

    /// Who still uses credentials of a former authority.
    pub(crate) fn outdated(&self) -> Answer {
        self.current().outdated.answer()
    }

    /// Uses the authorities with these keys from now on. Connections that are open stay. Returns what has changed, for the
    /// audit trail.
    pub(crate) fn replace(&self, keys: &str) -> Result<Option<String>, Failure> {
        let all = Authority::from_key_pem(keys)?;
        let fingerprints = |all: &[Arc<Authority>]| -> Vec<_> {
            all.iter().map(|authority| authority.fingerprint().to_string()).collect()
        };
        let new = fingerprints(&all);
        let mut current = self.current.write();
        if new == fingerprints(&current.all) {
            return Ok(None);
        }
        self.identity.replace(DataFile::Authority, keys.into())?;
        *current = secure(all, self.identity.peer().0)?;
        let change = match &new[..] {
            [signer, former @ ..] if !former.is_empty() => {
                format!(
                    "replace the authority: {signer} signs, and {} is accepted",
                    former.join(", ")
                )
            }
            _ => format!("replace the authority: only {} is accepted", new.join(", ")),
        };
        tracing::info!("{change}");
        Ok(Some(change))
    }
}
