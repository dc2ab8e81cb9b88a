//! When certificates, credentials and tokens expire, and which certificates this process shows to its clients.

use std::collections::BTreeMap;
use std::time::Duration;

use minicbor::{Decode, Encode};
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};

/// The longest notice of an end.
const NOTICE_MS: u64 = 14 * 24 * 3_600_000;

static SERVED: Mutex<BTreeMap<String, Lifetime>> = Mutex::new(BTreeMap::new());

/// The time in which something is valid, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Lifetime {
    #[n(0)]
    pub begin_ms: u64,
    #[n(1)]
    pub end_ms: u64,
}

/// Where a moment is in a [`Lifetime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    NotYetValid,
    Valid,
    /// It is still valid, and its [notice](Lifetime::notice_ms) has begun.
    Expiring,
    Expired,
}

impl Lifetime {
    /// That of a certificate in DER. `None` if it cannot be parsed.
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        let der = CertificateDer::from(der);
        let certificate = EndEntityCert::try_from(&der).ok()?;
        // webpki shows the dates only in its errors. It checks them first, so no authority is needed.
        let error_at = |seconds| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            certificate
                .verify_for_usage(&[], &[], &[], at, KeyUsage::server_auth(), None, None)
                .err()
        };
        let Error::CertExpired { not_after, .. } = error_at(u64::MAX)? else { return None };
        let begin = match error_at(0) {
            Some(Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        Some(Self { begin_ms: begin * 1000, end_ms: not_after.as_secs() * 1000 })
    }

    /// Those of the certificates in a PEM file, in their order.
    pub fn of_pem(pem: &str) -> Vec<Self> {
        let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
        certificates.filter_map(|der| Self::of_certificate(&der)).collect()
    }

    /// How long before the end it is announced: two weeks, or the last quarter of a short lifetime. What is renewed in
    /// time is never announced: certbot renews when a third is left (its user guide, "Renewing certificates").
    pub fn notice_ms(self) -> u64 {
        NOTICE_MS.min(self.end_ms.saturating_sub(self.begin_ms) / 4)
    }

    pub fn phase(self, now_ms: u64) -> Phase {
        match self.end_ms.saturating_sub(now_ms) {
            0 => Phase::Expired,
            _ if now_ms < self.begin_ms => Phase::NotYetValid,
            left_ms if left_ms <= self.notice_ms() => Phase::Expiring,
            _ => Phase::Valid,
        }
    }
}

impl Phase {
    /// Whether it is accepted.
    pub fn is_valid(self) -> bool {
        matches!(self, Self::Valid | Self::Expiring)
    }
}

/// Notes that this process now uses a certificate of the operator. `None`: its dates are unknown.
pub fn note_served(name: String, lifetime: Option<Lifetime>) {
    match lifetime {
        Some(lifetime) => SERVED.lock().insert(name, lifetime),
        None => SERVED.lock().remove(&name),
    };
}

/// The certificates of the operator that this process uses, by their names.
pub fn served() -> BTreeMap<String, Lifetime> {
    SERVED.lock().clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Identity};

    const DAY_MS: u64 = 24 * 3_600_000;

    #[test]
    fn the_dates_of_users_and_authorities_are_read() {
        let authority = Authority::generate().unwrap();
        let pem = authority.issue(&Identity::new_admin("ann"), Duration::from_secs(60)).unwrap();
        let [user, authority] = Lifetime::of_pem(&pem)[..] else { panic!("{pem}") };
        // From 2026 to 2126.
        assert_eq!(authority, Lifetime { begin_ms: 1_767_225_600_000, end_ms: 4_922_899_200_000 });
        assert_eq!(user.begin_ms, authority.begin_ms);
        assert!((user.begin_ms + 60_000..authority.end_ms).contains(&user.end_ms));
        assert_eq!(Lifetime::of_certificate(b"no certificate"), None);
    }

    #[test]
    fn the_end_is_announced_for_two_weeks_or_a_quarter_of_the_time() {
        let phases = |days: u64, at: [u64; 5]| {
            let lifetime = Lifetime { begin_ms: DAY_MS, end_ms: (1 + days) * DAY_MS };
            at.map(|day| lifetime.phase(day * DAY_MS))
        };
        let all = [Phase::NotYetValid, Phase::Valid, Phase::Valid, Phase::Expiring, Phase::Expired];
        assert_eq!(phases(90, [0, 1, 76, 77, 91]), all);
        assert_eq!(phases(8, [0, 1, 6, 7, 9]), all);
    }
}
