//! Sets the password with which a user logs in to the console. Only its hash leaves this process.

use std::io::{self, IsTerminal};
use std::path::Path;

use torus_dial::{User, small_file};
use torus_metadata::{Command, CredentialsId, FeatureLevel, Privilege, ProtectedKey};
use torus_volume::{KeyCost, new_key};
use uuid::Uuid;

use super::{id_of, valid};
use crate::cluster::Cluster;
use crate::{Code, Failure};

/// In characters. NIST SP 800-63B asks for at least 15 without a second factor.
const LENGTHS: std::ops::RangeInclusive<usize> = 15..=128;

/// From a file, or else from the terminal.
pub fn read(file: Option<&Path>) -> Result<String, Failure> {
    let password = match file {
        Some(file) => {
            let unreadable =
                |error| Failure::usage(format!("cannot read {}: {error}", file.display()));
            let text = small_file::read_text(file).map_err(unreadable)?;
            text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned()
        }
        None if io::stdin().is_terminal() => {
            let first = rpassword::prompt_password("New password: ")?;
            if rpassword::prompt_password("The same again: ")? != first {
                return Err(Failure::usage("the two passwords differ"));
            }
            first
        }
        None => return Err(Failure::usage("name a file with the password: --password-file FILE")),
    };
    if !LENGTHS.contains(&password.chars().count()) || password.contains(char::is_control) {
        return Err(Failure::usage("a password must be one line of 15 to 128 characters"));
    }
    Ok(password)
}

/// `None` removes it. Returns the ID of the credentials, and their user.
pub async fn set(
    cluster: &Cluster,
    name: &str,
    password: Option<&str>,
) -> Result<(Uuid, User), Failure> {
    cluster.require(FeatureLevel::ACCESS).await?;
    let all = valid(cluster).await?;
    let id = id_of(&all, name)?;
    let unknown = || Failure::new(Code::NotFound, "there are no valid credentials with this ID");
    let user = all.into_iter().find(|it| it.id == id).ok_or_else(unknown)?.user;
    if !Privilege::Viewer.is_held_by(&user) {
        return Err(Failure::usage(format!(
            "{user} cannot see the console; that needs at least the role viewer"
        )));
    }
    let hash = |it: &str| -> Result<ProtectedKey, Failure> {
        Ok(new_key(it.as_bytes(), KeyCost::default())?)
    };
    cluster
        .execute(Command::SetPassword(CredentialsId(id), password.map(hash).transpose()?))
        .await?;
    Ok((id, user))
}
