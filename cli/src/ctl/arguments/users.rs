//! The arguments about users and their credentials.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use torus_client::clock::duration;
use torus_client::users::NewCredentials;

use crate::ctl::repeat::{IfExists, IfNotExists};

#[derive(Debug, Args)]
pub(crate) struct AuditArguments {
    /// All changes since then, like 30days, yesterday or '2027-01-02 14:03'
    #[arg(long, value_name = "TIME", value_parser = torus_client::clock::since)]
    pub(crate) since: Option<u64>,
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
    Create {
        #[command(flatten)]
        new: NewCredentials,
        #[command(flatten)]
        existing: IfNotExists,
    },
    /// List the credentials that are valid
    #[command(alias = "ls")]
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
        /// Only say which open volumes this would cut off
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        missing: IfExists,
    },
    /// Set the password with which a user logs in to the console; that ends the user's sessions
    Password {
        /// The user or the ID, as 'torusctl credentials list' shows them
        #[arg(value_name = "NAME|ID")]
        name: String,
        /// File with the password [default: ask for it]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Remove the password
        #[arg(long, conflicts_with = "password_file")]
        remove: bool,
    },
    /// List the tokens of the API, and the sessions and links of the console
    Logins {
        /// Only those of this user, or of the credentials with this ID
        #[arg(value_name = "NAME|ID")]
        name: Option<String>,
    },
    /// Make one token, session or link invalid
    RevokeLogin {
        /// As 'torusctl credentials logins' shows it
        id: uuid::Uuid,
    },
    /// List whose access may have changed with a restore of the metadata, and then confirm or revoke it
    ///
    /// Until then, credentials that are newer than the backup are accepted, and are added to the list when they are used.
    Review {
        /// Keep all that 'torusctl credentials list' shows, and refuse any others
        #[arg(long, conflicts_with = "revoke")]
        confirm: bool,
        /// Revoke all that is unconfirmed, except your own credentials
        #[arg(long)]
        revoke: bool,
    },
    /// Issue new admin credentials when all are lost or expired; run it on a host of the cluster
    ///
    /// Run it with sudo: it needs the key of the cluster, from the data directory of a disk.
    Recover {
        /// Data directory of a disk
        #[arg(long, value_name = "DIR", default_value = "/var/lib/torus")]
        data_dir: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum AuthorityCommand {
    /// Create a new key on all hosts; credentials of the old one are still accepted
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
