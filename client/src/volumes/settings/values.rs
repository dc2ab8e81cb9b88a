//! Parses and prints the values of settings.

use std::fmt::Display;
use std::str::FromStr;

use torus_blockstore::DiskClass;
use torus_metadata::{HomePolicy, VolumeSetting};

use crate::clock::duration;
use crate::size::Bytes;

/// Parses a rate; 0 stands for `off`.
pub fn bytes_per_second(text: &str) -> Result<u64, String> {
    or_off(text, |text| bytes(text.trim_end_matches("/s")))
}

pub(super) fn bytes(text: &str) -> Result<u64, String> {
    Ok(text.parse::<Bytes>().map_err(|it| it.to_string())?.0)
}

/// Parses a class or a code, or a word that stands for none.
pub fn optional<T: FromStr<Err: Display>>(text: &str) -> Result<Option<T>, String> {
    match DiskClass::NONE.iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        true => Ok(None),
        false => text.parse::<T>().map(Some).map_err(|error| error.to_string()),
    }
}

/// A class or a code, or the word that stands for none.
pub fn or_word(value: Option<&impl Display>, word: &str) -> String {
    value.map_or_else(|| word.to_owned(), ToString::to_string)
}

/// Parses a number of copies, or `default`.
pub fn copies(text: &str) -> Result<VolumeSetting, &'static str> {
    match text.trim() {
        "default" => Ok(None),
        number => number.parse().map(Some).map_err(|_| "write a number like 3, or 'default'"),
    }
    .map(VolumeSetting::Copies)
}

/// Parses `off` as 0.
pub(super) fn or_off(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if matches!(text.trim(), "off" | "0") { Ok(0) } else { parse(text.trim()) }
}

pub(super) fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "write a number like 2000, or 'off'".into())
}

pub(super) fn milliseconds(text: &str) -> Result<u64, String> {
    Ok(u64::try_from(duration(text.trim())?.as_millis()).unwrap_or(u64::MAX))
}

/// A number alone would be seconds, and `--history 24` would delete nearly all of a day's history.
pub(super) fn history(text: &str) -> Result<u64, String> {
    let period = milliseconds(text).ok().filter(|_| text.parse::<u64>().is_err());
    period.ok_or_else(|| "write a time with its unit, like 30m, 24h or 7d, or 'off'".into())
}

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| r#"write "true" or "false""#.into())
}

pub(super) fn label(text: &str) -> Result<VolumeSetting, String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, like team=web")?;
    Ok(VolumeSetting::Label(key.trim().to_owned(), value.trim().to_owned()))
}

pub(super) fn home(text: &str) -> Result<HomePolicy, String> {
    match optional::<String>(text.trim())? {
        None => Ok(HomePolicy::None),
        Some(word) if word.eq_ignore_ascii_case("follow") => Ok(HomePolicy::Follow),
        Some(host) if (1..=255).contains(&host.len()) => Ok(HomePolicy::Host(host)),
        Some(_) => Err("write a host like 10.0.0.4, 'follow' or 'none'".into()),
    }
}
