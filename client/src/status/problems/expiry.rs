//! Certificates of peers and credentials of users that expire. They are notices, as volumes stay as safe as they were, and
//! an upgrade must not wait for them.

use torus_dial::expiry::{Lifetime, Phase};
use torus_metadata::IssuedCredentials;

use super::{Problem, ProblemCode};
use crate::certificates::ADVICE;
use crate::expiry::describe;
use crate::status::group::{Group, Member};
use crate::text::count;

/// The problem of a certificate that a peer shows to browsers or NBD clients, if it has one.
pub fn of_certificate(
    member: &Member,
    name: &str,
    lifetime: Lifetime,
    now_ms: u64,
) -> Option<Problem> {
    let subject = format!("the certificate {name} of disk {} ({})", member.id, member.address);
    let phase = lifetime.phase(now_ms);
    let code = match phase.is_valid() {
        true => ProblemCode::CertificateExpiring,
        false => ProblemCode::CertificateExpired,
    };
    let text = describe(&subject, lifetime, phase)?;
    Some(code.problem(format!("{text}: {ADVICE}")).about(subject))
}

/// The problem of credentials that are not revoked. They may have been meant to expire, so it ends as long after their end
/// as it began before it.
pub fn of_credentials(credentials: &IssuedCredentials, now_ms: u64) -> Option<Problem> {
    let IssuedCredentials { id, user, created_ms, expires_ms, .. } = credentials;
    let lifetime = Lifetime { begin_ms: *created_ms, end_ms: *expires_ms };
    let phase = lifetime.phase(now_ms);
    let (code, advice) = match phase {
        Phase::Expiring => (
            ProblemCode::CredentialsExpiring,
            "if they are still needed, run any torusctl command with them as the owner of their \
             file, which renews them unless their end is fixed",
        ),
        Phase::Expired if now_ms - expires_ms < lifetime.notice_ms() => (
            ProblemCode::CredentialsExpired,
            "if they are still needed, create new ones with 'torusctl credentials create NAME'",
        ),
        // Credentials are valid before their creation, whose time is that of another clock.
        Phase::NotYetValid | Phase::Valid | Phase::Expired => return None,
    };
    let text = describe(&format!("the credentials of {user}"), lifetime, phase)?;
    Some(code.problem(format!("{text}: {advice}")).about(id.to_string()))
}

pub(super) fn of_unconfirmed(unconfirmed: usize) -> Option<Problem> {
    (unconfirmed > 0).then(|| {
        ProblemCode::CredentialsUnconfirmed.problem(format!(
            "the credentials of {} may have been revoked, as the metadata was restored or had no record of them: \
             check them with 'torusctl credentials review'",
            count(unconfirmed, "user")
        ))
    })
}

pub(super) fn of_all(group: &Group, credentials: &[IssuedCredentials]) -> Vec<Problem> {
    let Some(now_ms) = group.clock_ms else { return Vec::new() };
    let mut problems = Vec::new();
    for member in &group.members {
        let certificates = member.certificates.iter();
        problems.extend(
            certificates.filter_map(|(name, it)| of_certificate(member, name, *it, now_ms)),
        );
    }
    let is_replaced = |old: &IssuedCredentials| {
        credentials
            .iter()
            .any(|new| new.user.name == old.user.name && new.created_ms >= old.expires_ms)
    };
    let problem = |it: &IssuedCredentials| of_credentials(it, now_ms).filter(|_| !is_replaced(it));
    problems.extend(credentials.iter().filter_map(problem));
    problems
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use torus_dial::{Name, Role, User};
    use uuid::Uuid;

    use super::*;
    use crate::fixtures;

    const DAY_MS: u64 = 24 * 3_600_000;

    /// A certificate and credentials are valid for the first 90 days of 1970.
    #[track_caller]
    fn check(day: u64, expected: Expect) {
        let (begin_ms, end_ms) = (0, 90 * DAY_MS);
        let mut group = fixtures::group(&[true; 3]);
        group.clock_ms = Some(day * DAY_MS);
        let name = "http-tls/server-cert.pem".to_owned();
        group.members[1].certificates.insert(name, Lifetime { begin_ms, end_ms });
        let credentials = IssuedCredentials {
            id: Uuid::nil(),
            user: User::new(Name::from_text("ann"), Role::Operator),
            created_ms: begin_ms,
            expires_ms: end_ms,
            is_revoked: false,
            authority: None,
        };
        let line = |problem: &Problem| {
            format!("{}: {}\n", problem.code, problem.message.split(": ").next().unwrap())
        };
        expected.assert_eq(&of_all(&group, &[credentials]).iter().map(line).collect::<String>());
    }

    #[test]
    fn an_end_is_announced_before_and_after_it() {
        check(75, expect![""]);
        check(
            76,
            expect![[r#"
            certificate-expiring: the certificate http-tls/server-cert.pem of disk 2 (127.0.0.1:40002) will expire at 1970-04-01T00:00:00Z
            credentials-expiring: the credentials of operator/ann will expire at 1970-04-01T00:00:00Z
        "#]],
        );
        check(
            90,
            expect![[r#"
            certificate-expired: the certificate http-tls/server-cert.pem of disk 2 (127.0.0.1:40002) expired at 1970-04-01T00:00:00Z
            credentials-expired: the credentials of operator/ann expired at 1970-04-01T00:00:00Z
        "#]],
        );
        check(
            104,
            expect![[r#"
            certificate-expired: the certificate http-tls/server-cert.pem of disk 2 (127.0.0.1:40002) expired at 1970-04-01T00:00:00Z
        "#]],
        );
    }
}
