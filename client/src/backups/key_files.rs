//! Reads the files with the secrets of a store, as people have them.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use torus_dial::small_file;

use crate::Failure;

/// The largest file with a secret.
const FILE_MAX: u64 = 64 << 10;
/// In Base64: the magic bytes of `PROTOCOL.key` of OpenSSH, and the same with the cipher "none".
const OPENSSH_KEY: &str = "b3BlbnNzaC1rZXktdjEA";
const PLAIN_OPENSSH_KEY: &str = "b3BlbnNzaC1rZXktdjEAAAAABG5vbmU";

/// The ID of an access key, its secret, and the token of a session.
type S3Keys = (String, String, Option<String>);

/// Where the files come from. By default, they are those of this host.
#[derive(Default)]
pub struct Files(Option<BTreeMap<PathBuf, String>>);

impl Files {
    /// Only those that are [given](Self::give). No file of this host is read.
    pub fn given() -> Self {
        Self(Some(BTreeMap::new()))
    }

    /// Returns the path that stands for this content. Errors call it `name`.
    pub fn give(&mut self, name: &str, content: Option<String>) -> Option<PathBuf> {
        self.0.get_or_insert_default().insert(name.into(), content?);
        Some(name.into())
    }

    fn bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        let Some(given) = &self.0 else { return small_file::read(path, FILE_MAX) };
        Ok(given.get(path).ok_or(ErrorKind::NotFound)?.clone().into_bytes())
    }
}

/// Without the secrets.
impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Files")
    }
}

/// A text without what editors add: a passphrase may have to be typed again from paper.
pub(super) fn read(files: &Files, path: &Path) -> Result<String, Failure> {
    let unusable =
        || Failure::usage(format!("{} must contain UTF-8 text of up to 64 KiB", path.display()));
    let bytes = files.bytes(path).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => unusable(),
        _ => Failure::failed(format!("cannot read {}: {error}", path.display())),
    })?;
    let text = small_file::decode(&bytes).map_err(|_| unusable())?;
    let text = text.trim_start_matches('\u{feff}').trim().replace("\r\n", "\n");
    if text.is_empty() {
        Err(Failure::usage(format!(
            "{} is empty; it must contain UTF-8 text of up to 64 KiB",
            path.display()
        )))
    } else {
        Ok(text)
    }
}

/// Only the certificates of a file: operators can read them in the metadata, and the file may have a private key too.
pub(super) fn certificates(files: &Files, path: &Path) -> Result<String, Failure> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let text = read(files, path)?;
    let bodies = text.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
    let found: String = bodies.map(|(body, _)| format!("{BEGIN}{body}{END}\n")).collect();
    let none =
        || Failure::usage(format!("{} has no certificate in the format PEM", path.display()));
    if found.is_empty() { Err(none()) } else { Ok(found) }
}

pub(super) fn ssh_key(files: &Files, path: &Path) -> Result<String, Failure> {
    let key = read(files, path)?;
    match flaw_of_ssh_key(&key) {
        Some(flaw) => Err(Failure::usage(format!("{} {flaw}", path.display()))),
        None => Ok(key),
    }
}

/// ssh would only say that the server has refused it.
fn flaw_of_ssh_key(key: &str) -> Option<&'static str> {
    let is_encrypted = |line: &str| {
        let is_header = line.starts_with("-----BEGIN") || line.starts_with("Proc-Type:");
        (is_header && line.contains("ENCRYPTED"))
            || (line.starts_with(OPENSSH_KEY) && !line.starts_with(PLAIN_OPENSSH_KEY))
    };
    if key.starts_with("PuTTY-User-Key-File") {
        Some("is a key of PuTTY; convert it with 'puttygen FILE -O private-openssh -o NEW_FILE'")
    } else if !key.contains("PRIVATE KEY-----") {
        Some("is not a private key; if its name ends in .pub, leave that out")
    } else if key.lines().any(is_encrypted) {
        Some(
            "has a passphrase, which daemons cannot enter; make a key for the store with 'ssh-keygen -N \"\" -f FILE'",
        )
    } else {
        None
    }
}

pub(super) fn s3_keys(
    files: &Files,
    path: &Path,
    profile: Option<&str>,
) -> Result<S3Keys, Failure> {
    let text = read(files, path)?;
    of_csv(&text).map_or_else(|| of_profiles(&text, profile), Ok).map_err(Failure::usage)
}

/// The file that the AWS console offers for a new key: a line of headings, and one of values. Keys have no commas.
fn of_csv(text: &str) -> Option<S3Keys> {
    let [headings, values] = text.lines().collect::<Vec<_>>()[..] else { return None };
    let field = |name: &str| {
        // From the right, as a password in an earlier column may have commas.
        let mut columns = headings.rsplit([',', ';']).zip(values.rsplit([',', ';']));
        let found = columns.find(|(heading, _)| unquoted(heading).eq_ignore_ascii_case(name));
        found.map(|(_, value)| unquoted(value).to_owned()).filter(|it| !it.is_empty())
    };
    Some((field("access key id")?, field("secret access key")?, None))
}

/// A file of AWS credentials, or the same names as variables of a shell.
fn of_profiles(text: &str, wanted: Option<&str>) -> Result<S3Keys, String> {
    let (mut profiles, mut section) = (BTreeMap::<_, Vec<_>>::new(), "default");
    for line in text.lines().map(without_comment) {
        if let Some(name) = line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            section = name.trim().trim_start_matches("profile ");
        } else if let Some((key, value)) = line.trim_start_matches("export ").split_once('=') {
            profiles.entry(section).or_default().push((key.trim(), unquoted(value)));
        }
    }
    profiles.retain(|_, pairs| {
        pairs.iter().any(|(key, _)| key.eq_ignore_ascii_case("aws_access_key_id"))
    });
    let names: Vec<_> = profiles.keys().copied().collect();
    let only = if let [only] = names[..] { only } else { "default" };
    let pairs = match profiles.get(wanted.unwrap_or(only)) {
        None if !names.is_empty() => {
            return Err(format!(
                "the file of --s3-keys has the profiles {}; choose one with --s3-profile",
                names.join(", ")
            ));
        }
        pairs => pairs.map_or(&[][..], Vec::as_slice),
    };
    let values = |name: &str| -> Vec<String> {
        let named =
            pairs.iter().filter(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty());
        named.map(|(_, value)| (*value).to_owned()).collect()
    };
    match (&values("aws_access_key_id")[..], &values("aws_secret_access_key")[..]) {
        ([id], [secret]) => Ok((id.clone(), secret.clone(), values("aws_session_token").pop())),
        _ => Err("the file of --s3-keys must have one line aws_access_key_id=… and one line \
                  aws_secret_access_key=…"
            .to_owned()),
    }
}

/// A comment begins a line, or follows a space outside of quotes.
fn without_comment(line: &str) -> &str {
    let starts_comment = |(at, _): &(usize, &str)| {
        let before = &line[..*at];
        let is_value = before.trim_end().ends_with('=')
            && !before.trim_end().trim_end_matches('=').contains('=');
        !is_value
            && before.chars().next_back().is_none_or(char::is_whitespace)
            && before.matches(['"', '\'']).count().is_multiple_of(2)
    };
    line.match_indices(['#', ';']).find(starts_comment).map_or(line, |(at, _)| &line[..at]).trim()
}

fn unquoted(value: &str) -> &str {
    value.trim().trim_matches(['"', '\''])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_people_keep_them() {
        let keys = |secret: &str| Ok(("id".to_owned(), secret.to_owned(), None));
        let profile = "[default]\n# aws_access_key_id = old\naws_access_key_id = id\n\naws_secret_access_key = a/b= \n";
        let both = format!(
            "{profile}[profile work]\naws_access_key_id=id\naws_secret_access_key = #a#b ; new\n"
        );
        assert_eq!(of_profiles(profile, None), keys("a/b="));
        assert_eq!(of_profiles(&both, None), keys("a/b="));
        assert_eq!(of_profiles(&both, Some("work")), keys("#a#b"));
        assert_eq!(
            of_profiles(&format!("region=x\n{}", profile.replace("default", "home")), None),
            keys("a/b=")
        );
        assert!(
            of_profiles(&both.replace("default", "home"), None).unwrap_err().contains("home, work")
        );
        let shell =
            "export AWS_ACCESS_KEY_ID='id' # for backups\r\nAWS_SECRET_ACCESS_KEY=\"a #b=\" # new";
        assert_eq!(of_profiles(shell, None), keys("a #b="));
        assert!(of_profiles(&profile.repeat(2), None).is_err());
        assert!(of_profiles("aws_access_key_id=id\naws_secret_access_key=", None).is_err());
        let csv = "User name,Password,Access key ID,Secret access key,Console login link\nu,\"a,b\",id,a/b,https://x";
        assert_eq!(of_csv(csv), keys("a/b").ok());
        assert_eq!(of_csv("Access key ID,Secret access key\nid,a/b"), keys("a/b").ok());
    }

    #[test]
    fn an_ssh_key_that_peers_cannot_use_is_recognised() {
        let pem = |kind: &str, body: &str| {
            format!("-----BEGIN {kind} KEY-----\n{body}\n-----END {kind} KEY-----")
        };
        assert_eq!(flaw_of_ssh_key(&pem("OPENSSH PRIVATE", PLAIN_OPENSSH_KEY)), None);
        for (key, part) in [
            (pem("OPENSSH PRIVATE", &format!("{OPENSSH_KEY}AAAACmFlczI1Ni1jdHI")), "passphrase"),
            (pem("RSA PRIVATE", "Proc-Type: 4,ENCRYPTED"), "passphrase"),
            (pem("ENCRYPTED PRIVATE", "AAAA"), "passphrase"),
            ("ssh-ed25519 AAAA me".to_owned(), ".pub"),
        ] {
            assert!(flaw_of_ssh_key(&key).is_some_and(|it| it.contains(part)), "{key}");
        }
    }
}
