//! The options and subcommands that the table gives to a command line.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches, Subcommand};
use torus_metadata::VolumeSetting;

use super::row::{Form, Group, Setting};
use super::table::TABLE;

/// The argument of each subcommand of [`NewDefault`].
const VALUE: &str = "value";

/// What `volume create`, `clone` and `set` can all set.
#[derive(Debug)]
pub struct Settings(Vec<VolumeSetting>);

/// Where new and old data is stored, and how.
#[derive(Debug, Default)]
pub struct Tiers(Vec<VolumeSetting>);

/// Whether new data is compressed.
#[derive(Clone, Copy, Debug)]
pub struct Compression(pub Option<bool>);

/// Another number of copies, for a volume that has data.
#[derive(Debug)]
pub struct Replication(pub Option<VolumeSetting>);

/// A setting that new volumes get from now on.
#[derive(Debug)]
pub struct NewDefault(pub VolumeSetting);

impl Settings {
    pub fn all(&self) -> Vec<VolumeSetting> {
        self.0.clone()
    }
}

impl Tiers {
    pub fn all(&self) -> Vec<VolumeSetting> {
        self.0.clone()
    }
}

impl Compression {
    /// `None` if neither option is given.
    pub fn wanted(self) -> Option<bool> {
        self.0
    }
}

/// Gives a type the options of some groups. `$new` makes it from the settings that are given.
macro_rules! options {
    ($type:ty, [$($group:ident),*], $new:expr) => {
        impl Args for $type {
            fn augment_args(command: Command) -> Command {
                command.args(rows(&[$(Group::$group),*]).flat_map(arguments))
            }

            fn augment_args_for_update(command: Command) -> Command {
                Self::augment_args(command)
            }
        }

        impl FromArgMatches for $type {
            fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
                Ok($new(given(&[$(Group::$group),*], matches)))
            }

            fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
                Self::from_arg_matches(matches).map(|new| *self = new)
            }
        }
    };
}

options!(Settings, [Usage, Compression, Storage], Self);
options!(Tiers, [Storage], Self);
options!(Replication, [Copies], |mut given: Vec<_>| Self(given.pop()));
options!(Compression, [Compression], |given: Vec<_>| {
    Self(given.first().map(|it| *it == VolumeSetting::Compress(true)))
});

fn rows(groups: &[Group]) -> impl Iterator<Item = &'static Setting> {
    TABLE.iter().filter(|row| groups.contains(&row.group))
}

fn arguments(row: &Setting) -> Vec<Arg> {
    let option = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name.replace('_', "-")).help(help).value_parser(row.parse)
    };
    let main = match row.group {
        Group::Copies => option(row.name, row.help).long(row.option()).visible_alias(row.name),
        _ => option(row.name, row.help),
    };
    match row.form {
        Form::Value(name) => vec![main.value_name(name)],
        Form::Values(name) => vec![main.value_name(name).action(ArgAction::Append)],
        Form::Switch { off_name, off_help } => {
            let flag = |option: Arg, value: &'static str| {
                option.action(ArgAction::Set).num_args(0).default_missing_value(value)
            };
            let off = option(off_name, off_help).conflicts_with(row.name);
            vec![flag(main, "true"), flag(off, "false")]
        }
    }
}

fn given(groups: &[Group], matches: &ArgMatches) -> Vec<VolumeSetting> {
    let names = rows(groups).flat_map(Setting::option_names).flatten();
    names.filter_map(|name| matches.get_many(name)).flatten().cloned().collect()
}

impl Subcommand for NewDefault {
    fn augment_subcommands(command: Command) -> Command {
        command.subcommands(TABLE.iter().filter_map(subcommand))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        TABLE.iter().any(|row| row.default.is_some() && row.option() == name)
    }
}

impl FromArgMatches for NewDefault {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let setting = matches.subcommand().and_then(|(_, matches)| matches.get_one(VALUE));
        setting.cloned().map(Self).ok_or_else(|| Error::new(ErrorKind::MissingSubcommand))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

fn subcommand(row: &Setting) -> Option<Command> {
    let (default, parse) = (row.default?, row.parse);
    let value = Arg::new(VALUE).required(true);
    let value = match row.form {
        Form::Value(name) | Form::Values(name) => value.value_name(name).value_parser(parse),
        Form::Switch { .. } => value.value_name("STATE").value_parser(
            PossibleValuesParser::new(["on", "off"])
                .try_map(move |state| parse(&(state == "on").to_string())),
        ),
    };
    let value = default.value_help.into_iter().fold(value, Arg::help);
    Some(Command::new(row.option()).about(default.help).arg(value))
}
