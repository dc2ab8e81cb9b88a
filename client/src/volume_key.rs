//! Where `torusctl` and `torusblk` get the keys of encrypted volumes from: a file, a command or the user.

use std::env;
use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use clap::Args;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use torus_dial::small_file;
use torus_metadata::ProtectedKey;
use torus_volume::VolumeKey;

use crate::Failure;
use crate::credentials::secret_file;
use crate::name::final_name;

/// The largest key, in bytes. Any file can be a key, such as a photo.
const KEY_MAX: u64 = 16 << 20;

/// How to get the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct KeyArguments {
    /// File with the key or passphrase of encrypted volumes [default: ask for it]
    #[arg(long, global = true, value_name = "FILE", env = "TORUS_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// Shell command that prints the key of the volume $TORUS_VOLUME
    #[arg(
        long,
        global = true,
        value_name = "COMMAND",
        env = "TORUS_KEY_COMMAND",
        conflicts_with = "key_file"
    )]
    key_command: Option<String>,
}

/// What [`KeyArguments::apply`] has set.
static ARGUMENTS: OnceLock<KeyArguments> = OnceLock::new();
/// What the user has typed. It is asked for once.
static TYPED: Mutex<Option<Vec<u8>>> = Mutex::new(None);
/// The keys of volumes that this process has opened. It may have to open one again when the file with the secret
/// cannot be read, because it is on that volume.
static OPENED: Mutex<Vec<(ProtectedKey, VolumeKey)>> = Mutex::new(Vec::new());

impl KeyArguments {
    /// Determines where this process gets keys from.
    pub fn apply(&self) {
        // It is called once.
        let _ = ARGUMENTS.set(self.clone());
    }
}

/// Opens an encrypted volume.
pub fn unlock(volume: String, key: ProtectedKey) -> BoxFuture<'static, io::Result<VolumeKey>> {
    let opened = || OPENED.lock();
    if let Some((_, known)) = opened().iter().find(|(protected, _)| *protected == key) {
        return ready(Ok(known.clone())).boxed();
    }
    // The user may be asked, and to try a key is slow.
    let unlocked = spawn_blocking(move || {
        let (_, unlocked) = open(&volume, &key)?;
        opened().push((key, unlocked.clone()));
        Ok(unlocked)
    });
    async { unlocked.await? }.boxed()
}

/// Fails if the user names a key for a volume that will not be encrypted. The environment may have one for other
/// volumes.
pub fn check_unused() -> Result<(), Failure> {
    let KeyArguments { key_file, key_command } = ARGUMENTS.get().cloned().unwrap_or_default();
    let given = [
        ("--key-file", "TORUS_KEY_FILE", key_file.map(PathBuf::into_os_string)),
        ("--key-command", "TORUS_KEY_COMMAND", key_command.map(OsString::from)),
    ];
    for (option, variable, value) in given {
        if value.is_some() && value != env::var_os(variable) {
            return Err(Failure::usage(format!(
                "{option} has no effect without --encrypt: the data would be stored in plain text; add \
                 --encrypt, or leave out {option}"
            )));
        }
    }
    Ok(())
}

/// The secret of an encrypted volume, and the key that it protects.
pub fn open(volume: &str, key: &ProtectedKey) -> io::Result<(Vec<u8>, VolumeKey)> {
    // Older versions accepted keys of any size. A command can still supply these.
    let given = get(volume, u64::MAX, || prompt_key(&format!("Key of volume {volume}: ")));
    let given = given.map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => io::Error::other(format!(
            "{error}; if it really is the key, use --key-command 'cat FILE'"
        )),
        _ => error,
    })?;
    let attempt = |secret: Vec<u8>| VolumeKey::new(key, &secret).map(|key| (secret, key));
    let mut others = spellings(&given).into_iter().filter(|other| *other != given);
    attempt(given.clone()).or_else(|error| {
        others.find_map(|other| attempt(other).ok()).ok_or(io::Error::other(error))
    })
}

/// A passphrase with and without what editors on Windows add. The volume may have been created with any of them.
fn spellings(secret: &[u8]) -> [Vec<u8>; 4] {
    const BOM: &[u8] = "\u{feff}".as_bytes();
    let text = secret.strip_prefix(BOM).unwrap_or(secret).trim_ascii_end();
    [text.to_vec(), [text, b"\r"].concat(), [BOM, text].concat(), [BOM, text, b"\r"].concat()]
}

/// The key for a new volume. If the user is asked, then twice.
pub(crate) fn new_secret(volume: &str) -> io::Result<Vec<u8>> {
    get(volume, KEY_MAX, || ask_twice(volume))
}

/// The key in a file, or one that the user types twice.
pub fn replacement(volume: &str, file: Option<&Path>) -> io::Result<Vec<u8>> {
    match file {
        Some(file) => read(file),
        None => ask_twice(volume),
    }
}

/// `output_max` limits what a command may print, in bytes.
fn get(
    volume: &str,
    output_max: u64,
    ask: impl FnOnce() -> io::Result<Vec<u8>>,
) -> io::Result<Vec<u8>> {
    // A daemon has no such arguments, and must not ask.
    let none = "the daemons do not have its key; use torusctl with the key, or if it is new or was not \
                closed properly, open it once with torusblk";
    let arguments = ARGUMENTS.get().cloned().ok_or_else(|| io::Error::other(none))?;
    if let Some(file) = arguments.key_file {
        return read(&file);
    }
    if let Some(command) = arguments.key_command {
        return run(&command, volume, output_max);
    }
    let mut typed = TYPED.lock();
    match &*typed {
        Some(typed) => Ok(typed.clone()),
        None => Ok(typed.insert(ask()?).clone()),
    }
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    let key = small_file::read(file, KEY_MAX).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot read {}: {error}", file.display()))
    })?;
    checked(key).inspect(|_| secret_file::warn_if_exposed(file))
}

fn run(command: &str, volume: &str, output_max: u64) -> io::Result<Vec<u8>> {
    let volume = final_name(volume).unwrap_or(volume);
    let (output, input) = io::pipe()?;
    let mut shell = Command::new("sh")
        .args(["-c", command])
        .env("TORUS_VOLUME", volume)
        .stdin(Stdio::null())
        .stdout(input)
        .spawn()?;
    // This closes the pipe, which ends a command that prints too much.
    let key = small_file::bytes_from(output, output_max);
    let status = shell.wait()?;
    let key = key.map_err(|error| {
        io::Error::other(format!("cannot read the output of '{command}': {error}"))
    })?;
    if !status.success() {
        return Err(io::Error::other(format!("'{command}' failed with {status}")));
    }
    checked(key)
}

/// The key without the end of its line.
pub(crate) fn checked(mut key: Vec<u8>) -> io::Result<Vec<u8>> {
    if key.ends_with(b"\n") {
        key.pop();
    }
    if key.is_empty() { Err(io::Error::other("the key is empty")) } else { Ok(key) }
}

fn prompt_key(prompt: &str) -> io::Result<Vec<u8>> {
    if !io::stdin().is_terminal() {
        return Err(io::Error::other("name the key with --key-file or --key-command"));
    }
    checked(rpassword::prompt_password(prompt)?.into_bytes())
}

fn ask_twice(volume: &str) -> io::Result<Vec<u8>> {
    let key = prompt_key(&format!("New key of volume {volume}: "))?;
    if prompt_key("The same again: ")? != key {
        return Err(io::Error::other("the two keys differ"));
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_gets_the_name_of_the_volume() {
        assert_eq!(run("echo key of $TORUS_VOLUME", "disk", 1024).unwrap(), b"key of disk");
        let error = |command| run(command, "disk", 1024).unwrap_err().to_string();
        assert_eq!(
            error("yes"),
            "cannot read the output of 'yes': it is larger than the limit of 1 KiB"
        );
        assert_eq!(error("exit 3"), "'exit 3' failed with exit status: 3");
        assert_eq!(error("true"), "the key is empty");
    }
}
