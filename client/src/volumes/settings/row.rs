//! What the table says about a setting.

use torus_metadata::{Volume, VolumeDefaults, VolumeSetting};

/// Parses the value of a setting.
pub type Parser = fn(&str) -> Result<VolumeSetting, String>;

/// How users write and see one setting.
#[derive(Debug)]
pub struct Setting {
    /// The name of its option, with `_` for `-`.
    pub name: &'static str,
    pub group: Group,
    pub form: Form,
    pub help: &'static str,
    /// For the option, the parameter and the default.
    pub parse: Parser,
    /// Its name in a storage class.
    pub parameter: Option<&'static str>,
    pub field: Field,
    pub default: Option<ClusterDefault>,
    /// Its line in `volume info`, `volume set` and the console.
    pub line: Option<Shown>,
    /// Its columns in `volume list`. They appear together, if a volume has a value in one.
    pub columns: &'static [Shown],
    /// The value that all volumes have in a cluster that is too old for the setting. Asking for it succeeds there.
    pub off: Option<VolumeSetting>,
}

/// The settings that a command takes or leaves together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// For `volume create`, `clone` and `set`. They do not affect stored data, so no warning follows from them.
    Usage,
    /// Also for `volume import`.
    Compression,
    /// Also for `volume import` from a file.
    Storage,
    /// For `volume clone` and `set`. An empty volume gets its copies from its [layers](crate::volumes::layers).
    Copies,
}

/// How the option is written.
#[derive(Clone, Copy, Debug)]
pub enum Form {
    /// With a value, which the help calls this.
    Value(&'static str),
    /// The same, any number of times.
    Values(&'static str),
    /// Without a value. It stands for `true`, and a second option for `false`.
    Switch { off_name: &'static str, off_help: &'static str },
}

/// A field in the requests of the HTTP API.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    pub name: &'static str,
    pub json: Json,
    pub help: Option<&'static str>,
}

/// The type of a field, and the setting that a value stands for.
#[derive(Clone, Copy, Debug)]
pub enum Json {
    Bool(fn(bool) -> VolumeSetting),
    U32(fn(u32) -> VolumeSetting),
    U64(fn(u64) -> VolumeSetting),
    /// A number of bytes, or a text with a unit.
    Size(fn(u64) -> VolumeSetting),
    /// The same text as in the option.
    Text,
    /// An object of texts. Each entry is a setting.
    Map(fn(String, String) -> VolumeSetting),
}

/// The subcommand of `torusctl cluster set` that chooses the value for new volumes.
#[derive(Clone, Copy, Debug)]
pub struct ClusterDefault {
    pub help: &'static str,
    pub value_help: Option<&'static str>,
    /// For `cluster get`.
    pub show: fn(&VolumeDefaults) -> String,
}

/// A heading, and the value of a volume; `None` if nothing is set.
pub type Shown = (&'static str, fn(&Volume) -> Option<String>);

impl Setting {
    /// The name of its option and of its default, as users type it.
    pub fn option(&self) -> String {
        match self.group {
            Group::Copies => "copies".to_owned(),
            _ => self.name.replace('_', "-"),
        }
    }

    /// The names of its one or two options.
    pub(super) const fn option_names(&self) -> [Option<&'static str>; 2] {
        match self.form {
            Form::Switch { off_name, .. } => [Some(self.name), Some(off_name)],
            Form::Value(_) | Form::Values(_) => [Some(self.name), None],
        }
    }
}
