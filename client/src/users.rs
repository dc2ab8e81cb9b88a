//! Who may use the cluster: creates, lists and revokes credentials.

pub mod console;
pub mod ledger;
pub mod password;
mod request;
#[cfg(test)]
mod roles;
pub mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use torus_dial::{Access, Duty, Name, Quota, Role, User};
use torus_metadata::{
    Answer, Command, CredentialsId, Error, FeatureLevel, IssuedCredentials, MetadataService,
    Queries, Query, Refusal, Volume,
};
use uuid::Uuid;

pub use self::request::{Grant, NewCredentials, RoleName};
use crate::advice::refused;
use crate::clock::now_ms;
use crate::cluster::{Cluster, wait_for};
use crate::credentials::request::Request;
use crate::name::shown;
use crate::peers::startup::START_TIMEOUT;
use crate::records::users::{IssuedRecord, issued};
use crate::size::Bytes;
use crate::{Code, Failure};

const NAME_RULE: &str =
    "use up to 63 of A-Z, a-z, 0-9, '-', '.', '_' and '@', with a letter or a digit at both ends";

/// Checks a request, and describes its credentials. [`add`] makes them valid.
pub async fn prepare(
    cluster: &Cluster,
    command: &NewCredentials,
) -> Result<IssuedCredentials, Failure> {
    let NewCredentials { name, volumes, max_size, role, ttl, .. } = command;
    let user_name = Name::parse(name).ok_or_else(|| {
        Failure::usage(format!("{} cannot be the name of a user: {NAME_RULE}", shown(name)))
    })?;
    if max_size.is_some() && *role != RoleName::Client {
        return Err(Failure::usage("only clients have a --max-size: leave out --role"));
    }
    if command.fixed_end {
        cluster.require(FeatureLevel::ACCESS).await?;
    }
    let quota = max_size.map(|Bytes(max_size)| Quota { max_size, created: BTreeSet::new() });
    let mut backs_up = BTreeSet::new();
    let duty = match role {
        RoleName::Controller => Some(Duty::Controller),
        RoleName::Node => Some(Duty::Node),
        _ => None,
    };
    let role = match role {
        RoleName::Client | RoleName::Backup if volumes.is_empty() && quota.is_none() => {
            return Err(Failure::usage("name the volumes that may be used: --volume VOLUME:rw"));
        }
        RoleName::Client => Role::Client(rights(&cluster.volumes().await?, volumes)?),
        RoleName::Backup => {
            let all = cluster.volumes().await?;
            let named = all.iter().filter(|it| volumes.iter().any(|grant| grant.is_for(it)));
            backs_up = named.map(|volume| volume.id.get()).collect();
            Role::Client(rights(&all, volumes)?.into_keys().map(|id| (id, Access::Read)).collect())
        }
        _ if !volumes.is_empty() => {
            return Err(Failure::usage(
                "only clients are limited to some volumes: leave out --role",
            ));
        }
        RoleName::Controller | RoleName::Node => Role::Client(BTreeMap::new()),
        RoleName::Operator => Role::Operator,
        RoleName::Admin => Role::Admin,
        RoleName::Viewer => Role::Viewer,
        RoleName::Automation => Role::Automation,
    };
    let user = User { name: user_name, role, backs_up, quota, duty };
    let (id, created_ms) = (Uuid::new_v4(), now_ms());
    let expires_ms = created_ms.saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    Ok(IssuedCredentials { id, user, created_ms, expires_ms, is_revoked: false, authority: None })
}

/// Creates credentials, and writes them to a new file.
pub async fn create(cluster: &Cluster, command: &NewCredentials) -> Result<IssuedRecord, Failure> {
    let new = prepare(cluster, command).await?;
    let default = PathBuf::from(format!("{}.pem", command.name));
    let (id, path) = (new.id, command.output.as_ref().unwrap_or(&default));
    // Before anything is changed.
    let mut file = create_file(path)?;
    let record = issued(&new, path);
    let issuing = async {
        add_as(cluster, new, command).await?;
        cluster.obtain(&Request::Issue { id }).await
    };
    match issuing.await {
        Ok(pem) => {
            file.write_all(pem.as_bytes())?;
            file.sync_all()?;
        }
        Err(failure) => {
            std::fs::remove_file(path)?;
            return Err(failure);
        }
    }
    Ok(record)
}

/// Like [`add`], for credentials that [`prepare`] has made of this request.
pub async fn add_as(
    cluster: &Cluster,
    new: IssuedCredentials,
    request: &NewCredentials,
) -> Result<(), Failure> {
    let id = CredentialsId(new.id);
    add(cluster, new).await?;
    if request.fixed_end {
        cluster.execute(Command::FixEnd(id)).await?;
    }
    Ok(())
}

/// Allows daemons to issue credentials. A cluster that was created just now does so after a moment.
pub async fn add(cluster: &Cluster, new: IssuedCredentials) -> Result<(), Failure> {
    let add = Command::AddCredentials(new);
    let mut last = None;
    let added = wait_for(START_TIMEOUT, async || match cluster.attempt(add.clone()).await? {
        Ok(_) => Ok(Some(())),
        Err(refusal @ Refusal::Level { .. }) => {
            last = Some(refusal);
            Ok(None)
        }
        Err(refusal) => Err(refused(&refusal)),
    });
    match (added.await?, last) {
        (None, Some(refusal)) => Err(refused(&refusal)),
        _ => Ok(()),
    }
}

/// Never replaces a file: it may have the only copy of other credentials.
fn create_file(path: &Path) -> Result<File, Failure> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(path);
    created.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            Failure::new(Code::AlreadyExists, format!("{} exists", path.display()))
                .with_hint("move it aside, or choose another file with --output")
        }
        _ => Failure::failed(format!("cannot create {}: {error}", path.display())),
    })
}

/// The IDs of the volumes. A clone has blocks of its parent, so these can be read too.
fn rights(all: &[Volume], granted: &[Grant]) -> Result<BTreeMap<u64, Access>, Failure> {
    let mut rights = BTreeMap::<u64, Access>::new();
    let mut allow = |volume: &Volume, access| {
        let given = rights.entry(volume.id.get()).or_insert(access);
        *given = access.max(*given);
    };
    for grant @ Grant { volume: name, access } in granted {
        let volume = all.iter().find(|volume| grant.is_for(volume)).ok_or_else(|| {
            Failure::new(Code::NotFound, format!("there is no volume {name:?}"))
                .with_hint("'torusctl volume list' lists the volumes")
        })?;
        allow(volume, *access);
        let parent_of = |volume: &Volume| {
            let parent = volume.parent.map(|parent| parent.volume)?;
            all.iter().find(|volume| volume.id == parent)
        };
        let mut ancestor = parent_of(volume);
        while let Some(volume) = ancestor {
            allow(volume, Access::Read);
            ancestor = parent_of(volume);
        }
    }
    Ok(rights)
}

/// A password for the web page of any daemon.
pub async fn login(cluster: &Cluster) -> Result<String, Failure> {
    cluster.stale().check_monitoring().await?;
    cluster.obtain(&Request::Login).await
}

/// A token for the HTTP API, with the rights of this process.
pub async fn api_token(cluster: &Cluster, valid: Duration) -> Result<String, Failure> {
    cluster.stale().require(FeatureLevel::API).await?;
    cluster
        .obtain(&Request::ApiToken {
            valid_ms: u64::try_from(valid.as_millis()).unwrap_or(u64::MAX),
        })
        .await
}

/// The ID of the credentials with this ID or user name, and the volumes that their revocation would cut off.
pub async fn open_volumes(cluster: &Cluster, name: &str) -> Result<(Uuid, Vec<String>), Failure> {
    let all = revocable(cluster, name).await?;
    let id = id_of(&all, name)?;
    let node = all.iter().find(|it| it.id == id && it.user.duty == Some(Duty::Node));
    let is_guest = |user: &User| {
        user.duty == Some(Duty::Guest) && node.is_some_and(|node| node.user.name == user.name)
    };
    let ended: BTreeSet<_> =
        all.iter().filter(|it| it.id == id || is_guest(&it.user)).map(|it| it.id).collect();
    let Answer::Sessions { mut sessions, .. } =
        cluster.query(|it| it.query(Query::Sessions)).await?
    else {
        return Err(Error::Protocol { what: "a list of sessions" }.into());
    };
    sessions.retain(|session| session.credentials().is_some_and(|it| ended.contains(&it)));
    let sessions: BTreeSet<_> = sessions.into_iter().map(|session| session.id).collect();
    let volumes = cluster.volumes().await?.into_iter();
    let open = volumes.filter(|volume| volume.sessions().any(|it| sessions.contains(it)));
    Ok((id, open.map(|volume| volume.name).collect()))
}

/// Revokes the credentials with this ID or user name. Returns their ID, and their user if it is known.
pub async fn revoke(cluster: &Cluster, name: &str) -> Result<(Uuid, Option<User>), Failure> {
    let all = revocable(cluster, name).await?;
    let id = id_of(&all, name)?;
    cluster.execute(Command::RevokeCredentials(id)).await?;
    let user = all.into_iter().find(|it| it.id == id).map(|it| it.user);
    if let Some(node) = user.as_ref().filter(|user| user.duty == Some(Duty::Node)) {
        revoke_guests(cluster, &node.name).await?;
    }
    Ok((id, user))
}

/// Revokes what the nodes of Kubernetes have got for tickets. The list is read anew: they could get more until their own
/// credentials were revoked.
async fn revoke_guests(cluster: &Cluster, name: &Name) -> Result<(), Failure> {
    for IssuedCredentials { id, user, .. } in valid(cluster).await? {
        if user.duty == Some(Duty::Guest) && user.name == *name {
            // A node may give them back at this moment.
            let _ = cluster.attempt(Command::RevokeCredentials(id)).await?;
        }
    }
    Ok(())
}

/// Whether `text` is the name of the user, like `ann` or `admin/ann`.
fn is_called(user: &User, text: &str) -> bool {
    Name::parse(text).as_ref() == Some(&user.name) || user.to_string() == text
}

/// The credentials with this ID, or those of this user if there is only one set.
fn id_of(all: &[IssuedCredentials], name: &str) -> Result<Uuid, Failure> {
    let ids: Vec<_> = all
        .iter()
        .filter(|it| is_called(&it.user, name) && it.user.duty != Some(Duty::Guest))
        .map(|it| it.id)
        .collect();
    // A name may look like an ID, such as that of a virtual machine.
    let (code, problem, wanted) = match (name.parse(), &ids[..]) {
        (Ok(id), _) if ids.is_empty() || all.iter().any(|it| it.id == id) => return Ok(id),
        (_, [id]) => return Ok(*id),
        (_, []) => (Code::NotFound, "no valid credentials", "the user or the ID"),
        _ => (Code::Ambiguous, "several credentials", "the ID"),
    };
    Err(Failure::new(code, format!("{} has {problem}", shown(name)))
        .with_hint(format!("give {wanted} as 'torusctl credentials list' shows it")))
}

/// The valid credentials. If none has this name, also those that have expired: this clock may be wrong.
async fn revocable(cluster: &Cluster, name: &str) -> Result<Vec<IssuedCredentials>, Failure> {
    let mut all = cluster.query(Queries::credentials).await?;
    all.retain(|it| !it.is_revoked);
    let is_current = |it: &IssuedCredentials| it.expires_ms > now_ms();
    if all.iter().any(|it| is_current(it) && is_called(&it.user, name)) {
        all.retain(is_current);
    }
    Ok(all)
}

/// The credentials that are neither revoked nor expired.
pub(crate) async fn valid(cluster: &Cluster) -> Result<Vec<IssuedCredentials>, Failure> {
    let mut credentials = cluster.query(Queries::credentials).await?;
    credentials.retain(|it| !it.is_revoked && it.expires_ms > now_ms());
    Ok(credentials)
}

/// The valid credentials: all, or those with this ID or user name.
pub async fn list(
    cluster: &Cluster,
    name: Option<&str>,
) -> Result<Vec<IssuedCredentials>, Failure> {
    let mut credentials = valid(cluster).await?;
    if let Some(name) = name {
        credentials.retain(|it| name.parse() == Ok(it.id) || is_called(&it.user, name));
    }
    Ok(credentials)
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockSpec, VolumeId};
    use torus_metadata::{Parent, SnapshotId};

    use super::*;

    #[test]
    fn only_the_credentials_that_are_named_are_revoked() {
        let machine = Uuid::from_u128(99).to_string();
        // Older versions have accepted any text as a name.
        let names = ["Ольга", "Jürgen", "Web_1", "client-db", &machine, "twin", "twin"];
        let issued = |(name, id)| IssuedCredentials {
            id: Uuid::from_u128(id),
            user: User::new(Name::from_text(name), Role::Operator),
            created_ms: 0,
            expires_ms: 1,
            is_revoked: false,
            authority: None,
        };
        let all: Vec<_> = names.into_iter().zip(0..).map(issued).collect();
        let found = |name: &str| id_of(&all, name).ok().map(|id| id.as_u128());
        for name in ["Иван", "Jörgen", "", "*", "web-1*", "client/db", "twin"] {
            assert_eq!(found(name), None, "{name}");
        }
        let id = Uuid::from_u128(6).to_string();
        let names = ["unnamed", "operator/j-rgen", "Web_1", "web-1", &machine, &id];
        assert_eq!(names.map(found), [0, 1, 2, 2, 4, 6].map(Some));
    }

    #[test]
    fn who_uses_a_clone_reads_its_parent() {
        let volume = |id, name: &str, parent: Option<u64>| {
            let id = VolumeId::new(id).unwrap();
            let parent = parent.map(|parent| Parent {
                volume: VolumeId::new(parent).unwrap(),
                snapshot: SnapshotId(1),
                needed_by_head: true,
            });
            Volume { parent, ..Volume::new(id, name.to_owned(), 1, BlockSpec::default()) }
        };
        let all = [
            volume(1, "image", None),
            volume(2, "copy", Some(1)),
            volume(3, "second", Some(2)),
            volume(4, "other", None),
        ];
        let rights = |grants: &[&str]| {
            let grants: Vec<_> = grants.iter().map(|grant| grant.parse().unwrap()).collect();
            rights(&all, &grants).map(|rights| rights.into_iter().collect::<Vec<_>>()).ok()
        };
        let (read, write) = (Access::Read, Access::Write);
        assert_eq!(rights(&["second"]), Some(vec![(1, read), (2, read), (3, write)]));
        assert_eq!(rights(&["image", "copy:ro"]), Some(vec![(1, write), (2, read)]));
        assert_eq!(rights(&["missing"]), None);
    }
}
