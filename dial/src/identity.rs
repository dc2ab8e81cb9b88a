//! Who is at the other end of a connection, according to its certificate.
//!
//! Certificates carry the identity as DNS names, so that the usual check of a server's name also checks
//! which peer it is. All names belong to the cluster's own authority, so they do not contain the cluster.
//!
//! | identity | names in its certificate                                                              |
//! |----------|---------------------------------------------------------------------------------------|
//! | a peer   | `UUID.peer.torus` and `peer.torus`                                                    |
//! | a user   | `UUID.NAME.ROLE.torus`, with the name of its [`Role`] in lower case                   |
//! | a client | also `VOLUME.read.volume.torus` or `VOLUME.write.volume.torus` for each of its volumes |
//! | a backup job | a client with `VOLUME.snapshots.volume.torus` too                                 |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use uuid::Uuid;

/// The name that all peers share.
pub(crate) const ANY_PEER: &str = "peer.torus";
/// The longest part of a DNS name, in bytes.
const NAME_MAX: usize = 63;

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A daemon of the cluster.
    Peer(Uuid),
    /// A user, with the ID of the credentials.
    User(Uuid, User),
}

/// A person or a program that uses the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: Name,
    pub role: Role,
    /// The volumes whose snapshots a client may create and delete: it is a backup job.
    pub backs_up: BTreeSet<u64>,
    /// It changes, so only the metadata has it, and no certificate.
    pub quota: Option<Quota>,
    /// Only the metadata has it, like the quota.
    pub duty: Option<Duty>,
}

/// How a [`User`] is encoded. Version 0.2.0 could list no credentials if one had an unknown role. So it sees a client without volumes.
#[derive(Encode, Decode)]
struct EncodedUser {
    #[n(0)]
    name: Name,
    #[n(1)]
    role: Role,
    #[n(2)]
    #[cbor(default)]
    backs_up: BTreeSet<u64>,
    #[n(3)]
    quota: Option<Quota>,
    #[n(4)]
    duty: Option<Duty>,
    #[n(5)]
    later_role: Option<Role>,
}

impl<C> Encode<C> for User {
    fn encode<W: encode::Write>(
        &self,
        encoder: &mut Encoder<W>,
        context: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        let Self { name, role, backs_up, quota, duty } = self.clone();
        let (role, later_role) = match role {
            Role::Viewer | Role::Automation => (Role::Client(BTreeMap::new()), Some(role)),
            Role::Admin | Role::Operator | Role::Client(_) => (role, None),
        };
        EncodedUser { name, role, backs_up, quota, duty, later_role }.encode(encoder, context)
    }
}

impl<'b, C> Decode<'b, C> for User {
    fn decode(decoder: &mut Decoder<'b>, context: &mut C) -> Result<Self, decode::Error> {
        let EncodedUser { name, role, backs_up, quota, duty, later_role } =
            EncodedUser::decode(decoder, context)?;
        Ok(Self { name, role: later_role.unwrap_or(role), backs_up, quota, duty })
    }
}

/// The part that a client has in a CSI driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Duty {
    /// It creates volumes. These belong to all controllers with its name, so its credentials can be replaced.
    #[n(0)]
    Controller,
    /// It may use no volume, but gets credentials for one in exchange for its ticket.
    #[n(1)]
    Node,
    /// It has such credentials, and may revoke them.
    #[n(2)]
    Guest,
}

/// The right of a client to create volumes, and to use and delete them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Quota {
    /// Of all of them together, in bytes.
    #[n(0)]
    pub max_size: u64,
    #[n(1)]
    pub created: BTreeSet<u64>,
}

/// What a user may do.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Role {
    /// Everything.
    #[n(0)]
    Admin,
    /// Everything, except to delete data and to manage credentials.
    #[n(1)]
    Operator,
    /// Use these volumes, given by their IDs.
    #[n(2)]
    Client(#[n(0)] BTreeMap<u64, Access>),
    /// See everything except the content of volumes, and change nothing.
    #[n(3)]
    Viewer,
    /// Everything with volumes, their snapshots and their backups, and nothing with the cluster.
    #[n(4)]
    Automation,
}

/// How a volume may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Access {
    #[n(0)]
    Read,
    /// Read and write.
    #[n(1)]
    Write,
}

/// The name of a user in certificates: lower-case letters, digits and hyphens.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct Name(String);

/// Who makes the calls of a connection.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The user and the ID of the credentials. `None`: anyone, as connections are in plain text.
    pub user: Option<Arc<(Uuid, User)>>,
    pub address: IpAddr,
}

impl Name {
    /// The name that a person has typed. Case does not matter, and `.`, `_`, `@` and a space stand for a hyphen.
    /// `None` if the name would lose anything else of the text, as it could then be that of another user.
    pub fn parse(text: &str) -> Option<Self> {
        let name = Self::from_text(text);
        (name.0 == text.to_ascii_lowercase().replace(['.', '_', '@', ' '], "-")).then_some(name)
    }

    /// Makes a name of any text. Characters that a name cannot contain become hyphens, so different texts may give the
    /// same name.
    pub fn from_text(text: &str) -> Self {
        let allowed = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '-' };
        let name: String = text.to_ascii_lowercase().chars().map(allowed).take(NAME_MAX).collect();
        let name = name.trim_matches('-');
        Self(if name.is_empty() { "unnamed".to_owned() } else { name.to_owned() })
    }
}

impl User {
    /// A user who has only the rights of a role.
    pub fn new(name: Name, role: Role) -> Self {
        Self { name, role, backs_up: BTreeSet::new(), quota: None, duty: None }
    }

    /// Whether the volume with this ID counts against the user's quota.
    pub fn has_created(&self, volume: u64) -> bool {
        self.quota.as_ref().is_some_and(|quota| quota.created.contains(&volume))
    }

    /// Whether the user may use the volume with this ID.
    pub fn may(&self, volume: u64, access: Access) -> bool {
        match &self.role {
            Role::Admin | Role::Operator | Role::Automation => true,
            Role::Viewer => false,
            Role::Client(_) if self.has_created(volume) => true,
            Role::Client(volumes) => volumes.get(&volume).is_some_and(|given| *given >= access),
        }
    }
}

impl Role {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Operator => "operator",
            Self::Client(_) => "client",
            Self::Viewer => "viewer",
            Self::Automation => "automation",
        }
    }
}

impl Identity {
    /// An admin with new credentials.
    #[cfg(test)]
    pub(crate) fn new_admin(name: &str) -> Self {
        Self::User(Uuid::new_v4(), User::new(Name::from_text(name), Role::Admin))
    }

    /// The DNS names of its certificate. The first one is unique.
    pub(crate) fn names(&self) -> Vec<String> {
        match self {
            Self::Peer(id) => vec![peer_name(*id), ANY_PEER.to_owned()],
            Self::User(id, User { name: Name(name), role, backs_up, .. }) => {
                let mut names = vec![format!("{}.{name}.{}.torus", id.simple(), role.name())];
                if let Role::Client(volumes) = role {
                    names.extend(volumes.iter().map(|(volume, access)| match access {
                        Access::Read => format!("{volume}.read.volume.torus"),
                        Access::Write => format!("{volume}.write.volume.torus"),
                    }));
                }
                names.extend(
                    backs_up.iter().map(|volume| format!("{volume}.snapshots.volume.torus")),
                );
                names
            }
        }
    }

    /// The identity that these DNS names describe. `None` if one of them is unknown.
    pub(crate) fn from_names<'a>(names: impl Iterator<Item = &'a str>) -> Option<Self> {
        let (mut found, mut volumes, mut snapshots) = (None, BTreeMap::new(), BTreeSet::new());
        for name in names {
            match name.split('.').collect::<Vec<_>>()[..] {
                ["peer", "torus"] => {}
                [id, "peer", "torus"] => found = Some(Self::Peer(id.parse().ok()?)),
                [volume, "read", "volume", "torus"] => {
                    volumes.insert(volume.parse().ok()?, Access::Read);
                }
                [volume, "write", "volume", "torus"] => {
                    volumes.insert(volume.parse().ok()?, Access::Write);
                }
                [volume, "snapshots", "volume", "torus"] => {
                    snapshots.insert(volume.parse().ok()?);
                }
                [id, name, role, "torus"] => {
                    let role = match role {
                        "admin" => Role::Admin,
                        "operator" => Role::Operator,
                        "client" => Role::Client(BTreeMap::new()),
                        "viewer" => Role::Viewer,
                        "automation" => Role::Automation,
                        _ => return None,
                    };
                    let user = User::new(Name(name.to_owned()), role);
                    found = Some(Self::User(id.parse().ok()?, user));
                }
                _ => return None,
            }
        }
        if let Some(Self::User(_, User { role: Role::Client(found), backs_up, .. })) = &mut found {
            (*found, *backs_up) = (volumes, snapshots);
        }
        found
    }
}

/// The DNS name of one peer.
pub(crate) fn peer_name(id: Uuid) -> String {
    format!("{}.{ANY_PEER}", id.simple())
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer(id) => write!(f, "peer/{id}"),
            Self::User(_, user) => user.fmt(f),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role.name(), self.name.0)
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => user.1.fmt(f),
            None => f.write_str("someone"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_programs_take_a_later_role_for_a_client_without_volumes() {
        let user = |role| User::new(Name::from_text("a"), role);
        let client = minicbor::to_vec(user(Role::Client(BTreeMap::new()))).unwrap();
        assert_eq!(client, b"\x83\x61a\x82\x02\x81\xa0\x80");
        for later in [Role::Viewer, Role::Automation].map(user) {
            let bytes = minicbor::to_vec(&later).unwrap();
            assert!(bytes[1..].starts_with(&client[1..]), "{bytes:x?}");
            assert_eq!(minicbor::decode::<User>(&bytes).unwrap(), later);
            let identity = Identity::User(Uuid::max(), later);
            let names = identity.names();
            assert_eq!(Identity::from_names(names.iter().map(String::as_str)), Some(identity));
        }
    }
    use expect_test::expect;

    #[test]
    fn identities_are_found_in_their_names() {
        let user =
            |name, role| Identity::User(Uuid::from_u128(7), User::new(Name::from_text(name), role));
        let volumes = [(12, Access::Write), (13, Access::Read)].into();
        let identities = [
            Identity::Peer(Uuid::from_u128(7)),
            user("Ann Example@host_1", Role::Admin),
            user("bob", Role::Operator),
            user("backup", Role::Client(volumes)),
        ];
        let names = identities.map(|identity| {
            let names = identity.names();
            let text = format!("{identity}: {}", names.join(" "));
            assert_eq!(Identity::from_names(names.iter().map(|it| &**it)), Some(identity));
            text
        });
        expect![[r#"
            peer/00000000-0000-0000-0000-000000000007: 00000000000000000000000000000007.peer.torus peer.torus
            admin/ann-example-host-1: 00000000000000000000000000000007.ann-example-host-1.admin.torus
            operator/bob: 00000000000000000000000000000007.bob.operator.torus
            client/backup: 00000000000000000000000000000007.backup.client.torus 12.write.volume.torus 13.read.volume.torus"#]]
        .assert_eq(&names.join("\n"));
    }

    #[test]
    fn a_typed_name_loses_nothing() {
        let parse = |text: &str| Name::parse(text).map(|name| name.0);
        assert_eq!(parse("Ann Lee@web_1.org").as_deref(), Some("ann-lee-web-1-org"));
        assert_eq!(parse(&"a".repeat(63)), Some("a".repeat(63)));
        for text in ["Ольга", "Ольга1", "Jürgen", "", "-", "_ann", "ann*", "a/b", &"a".repeat(64)]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn other_names_are_nobody() {
        let id = Uuid::from_u128(7).simple();
        let known = format!("{id}.ann.admin.torus");
        for name in [
            "peer.torus",
            "x.peer.torus",
            "ann.admin.torus",
            "x.ann.admin.torus",
            "12.write.volume.torus",
            "",
            &format!("{id}.ann.king.torus"),
            &format!("{known}.example.org"),
        ] {
            assert_eq!(Identity::from_names([name].into_iter()), None, "{name}");
        }
        assert_eq!(Identity::from_names([&*known, "x.read.volume.torus"].into_iter()), None);
    }

    #[test]
    fn clients_may_only_use_their_volumes() {
        let may = |role: &Role, volume, access| {
            User::new(Name::from_text("x"), role.clone()).may(volume, access)
        };
        let client = Role::Client([(1, Access::Read), (2, Access::Write)].into());
        let found =
            [1, 2, 3].map(|id| [Access::Read, Access::Write].map(|it| may(&client, id, it)));
        assert_eq!(found, [[true, false], [true, true], [false, false]]);
        assert!(may(&Role::Operator, 3, Access::Write));
    }
}
