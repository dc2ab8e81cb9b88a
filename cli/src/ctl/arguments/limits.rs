//! Parsers of limits, which can be switched off.

use torus_client::size::Bytes;

/// 0 stands for `off`.
pub(super) fn or_off(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if matches!(text.trim(), "off" | "0") { Ok(0) } else { parse(text.trim()) }
}

pub(super) fn bytes_per_second(text: &str) -> Result<u64, String> {
    or_off(text, |text| {
        Ok(text.trim_end_matches("/s").parse::<Bytes>().map_err(|it| it.to_string())?.0)
    })
}
