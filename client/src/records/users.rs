//! Credentials, tokens and the audit trail as programs get them.

use std::path::Path;

use serde::Serialize;
use torus_dial::{Access, Duty, Role, User};
use torus_metadata::{AuditEntry, IssuedCredentials, Login, LoginId, Token, Volume};
use uuid::Uuid;

use crate::declare::record;
use crate::size::Bytes;
use crate::status::events::Event;

/// The result of a command for users, tokens, the authority or the audit trail.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum UserResult {
    Credentials { credentials: Vec<CredentialsRecord> },
    Logins { logins: Vec<LoginRecord> },
    Recovered { id: Uuid, file: String },
    Revoked { id: Uuid, open_volumes: Vec<String> },
    PasswordSet { id: Uuid },
    LoggedIn { password: String },
    Console { url: String },
    AuthorityChanged { peers: Vec<String> },
    Tokens { tokens: Vec<TokenRecord> },
    TokenCreated { token: String, id: Uuid, expires_ms: u64, uses: u32 },
    TokenRevoked { id: Uuid },
    Changes { changes: Vec<ChangeRecord> },
    Events { events: Vec<Event> },
}

record! {
    pub fn issued(new: &IssuedCredentials, file: &Path) -> IssuedRecord {
        id: Uuid = new.id,
        user: String = new.user.to_string(),
        file: String = file.display().to_string(),
        expires_ms: u64 = new.expires_ms,
    }
}

record! {
    pub fn credentials(issued: &IssuedCredentials, volumes: &[Volume]) -> CredentialsRecord {
        id: Uuid = issued.id,
        user: String = issued.user.to_string(),
        volumes: String = rights(&issued.user, volumes),
        created_ms: u64 = issued.created_ms,
        expires_ms: u64 = issued.expires_ms,
        /// When they were last used, to about an hour.
        used_ms: Option<u64> = None,
        /// Whether they end at `expires_ms` even if they are in use.
        fixed_end: bool = false,
        /// Whether the user can log in to the console with a password.
        has_password: bool = false,
        /// Whether they may have been revoked before the metadata was restored.
        unconfirmed: bool = false,
    }
}

record! {
    pub fn token(token: &Token) -> TokenRecord {
        id: Uuid = token.id.0,
        expires_ms: u64 = token.expires_ms,
        uses: u32 = token.uses,
        used_ms: Option<u64> = None,
    }
}

record! {
    pub fn login(id: LoginId, login: &Login, user: &User, used_ms: Option<u64>) -> LoginRecord {
        id: Uuid = id.0,
        /// `token`, `session` or `link`.
        kind: &'static str = login.kind.name(),
        user: String = user.to_string(),
        /// The ID of the credentials whose rights it has.
        credentials: Uuid = login.credentials.0,
        created_ms: u64 = login.created_ms,
        expires_ms: u64 = login.expires_ms,
        /// When it was last used, to about an hour.
        used_ms: Option<u64> = used_ms,
    }
}

record! {
    pub fn change(number: u64, entry: &AuditEntry) -> ChangeRecord {
        number: u64 = number,
        id: Option<Uuid> = entry.id.map(|id| id.0),
        at_ms: u64 = entry.at_ms,
        user: String = entry.user.clone(),
        host: String = entry.host.clone(),
        change: String = entry.change.clone(),
    }
}

/// Which volumes a user may use, and how.
fn rights(user: &User, volumes: &[Volume]) -> String {
    match &user.role {
        Role::Client(rights) => {
            let name = |id: &u64| {
                let known = volumes.iter().find(|volume| volume.id.get() == *id);
                known.map_or_else(|| format!("deleted volume {id}"), |volume| volume.name.clone())
            };
            let rights = rights.iter().map(|(id, access)| match access {
                Access::Read if user.backs_up.contains(id) => format!("{}:backup", name(id)),
                Access::Read => format!("{}:ro", name(id)),
                Access::Write => format!("{}:rw", name(id)),
            });
            let own = user.quota.iter().map(|it| format!("its own, up to {}", Bytes(it.max_size)));
            let duty = user.duty.and_then(|duty| match duty {
                Duty::Controller => Some("its own, as a CSI controller".to_owned()),
                Duty::Node => Some("by ticket, as a CSI node".to_owned()),
                Duty::Guest => None,
            });
            rights.chain(own).chain(duty).collect::<Vec<_>>().join(", ")
        }
        Role::Admin | Role::Operator | Role::Automation => "all".to_owned(),
        Role::Viewer => "none".to_owned(),
    }
}
