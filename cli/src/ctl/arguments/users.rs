//! The arguments about users and their credentials.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use torus_client::clock::duration;
use torus_client::name::id_in;
use torus_client::size::Bytes;
use torus_dial::Access;
use torus_metadata::Volume;

#[derive(Debug, Args)]
pub(crate) struct NewCredentials {
    /// Who gets them, such as the host that mounts the volume: up to 63 letters, digits, '-', '.', '_' and '@'
    pub(crate) name: String,
    /// A volume that may be used: V:ro to read it, V:rw or V also to write
    #[arg(long = "volume", value_name = "VOLUME[:ro|:rw]")]
    pub(crate) volumes: Vec<Grant>,
    /// Let the client create, use and delete volumes of its own, up to this total size
    #[arg(long, value_name = "SIZE")]
    pub(crate) max_size: Option<Bytes>,
    /// What the credentials allow
    #[arg(long, value_name = "ROLE", default_value = "client")]
    pub(crate) role: RoleName,
    /// How long they are valid, like 90days
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10years")]
    pub(crate) ttl: Duration,
    /// The file [default: NAME.pem]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct AuditArguments {
    /// All changes within this period, like 30days
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// All changes after the one with this number in the JSON; 0 shows all
    #[arg(long, value_name = "NUMBER")]
    pub(crate) after: Option<u64>,
    /// Print one line for each change, and wait for more
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CredentialsCommand {
    /// Create credentials for a program or a person, and write them to a file
    ///
    /// Programs use the file with --credentials FILE, or TORUS_CREDENTIALS.
    Create(NewCredentials),
    /// List the credentials that are valid
    List {
        /// Only those of this user, or with this ID
        #[arg(value_name = "NAME|ID")]
        name: Option<String>,
    },
    /// Make credentials invalid; their open connections end too
    Revoke {
        /// The user or the ID, as 'torusctl credentials list' shows them
        #[arg(value_name = "NAME|ID")]
        name: String,
    },
    /// Issue new admin credentials when all are lost or expired; run it on the host of a peer
    ///
    /// Run it with sudo: it needs the key of the cluster, from the data directory of the peer.
    Recover {
        /// Data directory of the peer
        #[arg(long, value_name = "DIR", default_value = "/var/lib/torus")]
        data_dir: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum AuthorityCommand {
    /// Create a new key on all peers; credentials of the old one are still accepted
    Replace {
        /// Refuse the old key at once, because somebody may have it. All other users need new credentials.
        #[arg(long)]
        now: bool,
    },
    /// Wait until all users have new credentials, then refuse everything that the old key has signed
    Finish {
        /// Wait only for running programs, and lock out everybody who has old credentials after that
        #[arg(long)]
        force: bool,
        /// How long to wait; running programs need up to two minutes
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "150s")]
        timeout: Duration,
    },
}

/// What credentials allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleName {
    /// Use the given volumes
    Client,
    /// Read the given volumes; create, read and delete their snapshots
    Backup,
    /// For torus-csi: create volumes, and use and delete those that were created under this name
    Controller,
    /// For torus-csi: use a volume of a controller, if Kubernetes shows its ticket
    Node,
    /// Everything except deleting data and managing credentials
    Operator,
    /// Everything
    Admin,
}

/// A volume that a client may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) volume: String,
    pub(crate) access: Access,
}

impl Grant {
    /// Takes no pattern: users would expect it to cover volumes that are created later.
    pub(crate) fn is_for(&self, volume: &Volume) -> bool {
        self.volume == volume.name || id_in(&self.volume) == Some(volume.id)
    }
}

impl FromStr for Grant {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (volume, access) = match text.rsplit_once(':').filter(|_| id_in(text).is_none()) {
            None => (text, Access::Write),
            Some((volume, "rw")) => (volume, Access::Write),
            Some((volume, "ro")) => (volume, Access::Read),
            Some(_) => return Err("write VOLUME:ro to allow reading, or VOLUME:rw"),
        };
        Ok(Self { volume: volume.to_owned(), access })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_may_be_read_only() {
        let parse = |text: &str| text.parse::<Grant>().map(|grant| (grant.volume, grant.access));
        assert_eq!(parse("disk"), Ok(("disk".to_owned(), Access::Write)));
        assert_eq!(parse("disk:rw"), Ok(("disk".to_owned(), Access::Write)));
        assert_eq!(parse("disk:ro"), Ok(("disk".to_owned(), Access::Read)));
        assert_eq!(parse("id:7"), Ok(("id:7".to_owned(), Access::Write)));
        assert_eq!(parse("id:7:ro"), Ok(("id:7".to_owned(), Access::Read)));
        assert!(parse("disk:x").is_err());
    }
}
