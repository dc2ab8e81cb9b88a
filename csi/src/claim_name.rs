//! Keeps the name of a claim in labels. It has up to 253 characters, so it may go on in `claim-2`, `claim-3` and so on. Pure.

use std::collections::BTreeMap;

use torus_metadata::VolumeSetting;

use crate::names;

/// The label with the name, or with its first part.
pub(crate) const CLAIM: &str = "claim";
/// Only a part of this length has another after it.
const PART: usize = names::LABEL_MAX;
const LENGTH_MAX: usize = 253;

fn key(part: usize) -> String {
    if part == 0 { CLAIM.to_owned() } else { format!("{CLAIM}-{}", part + 1) }
}

pub(crate) fn labels(name: &str) -> impl Iterator<Item = VolumeSetting> {
    let name = names::plain(name, LENGTH_MAX);
    (0..=name.len() / PART).map(move |part| {
        VolumeSetting::Label(key(part), name.chars().skip(part * PART).take(PART).collect())
    })
}

pub(crate) fn read(labels: &BTreeMap<String, String>) -> Option<String> {
    let (mut name, mut part) = (labels.get(CLAIM)?.clone(), 1);
    while let Some(more) = labels.get(&key(part)).filter(|_| name.len() == part * PART) {
        name.push_str(more);
        part += 1;
    }
    Some(name)
}

/// Whether Kubernetes accepts it as the name of an object: a DNS subdomain of RFC 1123, in lower case.
pub(crate) fn is_valid(name: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty()
            && part.trim_matches('-') == part
            && part.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    name.len() <= LENGTH_MAX && name.split('.').all(is_part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_any_length_replaces_a_longer_one() {
        let (longest, mut kept) = ("db-0.".repeat(50) + "end", BTreeMap::new());
        for length in (1..=LENGTH_MAX).rev() {
            let name = &longest[..length];
            for setting in labels(name) {
                let VolumeSetting::Label(key, value) = setting else { panic!("{setting:?}") };
                kept.insert(key, value);
            }
            assert_eq!(read(&kept).as_deref(), Some(name));
        }
    }

    #[test]
    fn names_are_those_of_kubernetes() {
        assert!(["db", "123", "data-db-0.old"].into_iter().all(is_valid));
        assert!(!["", "Shop", "my_db", "cut-", "a..b", "a/b"].into_iter().any(is_valid));
    }
}
