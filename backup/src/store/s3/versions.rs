//! What a bucket with versioning had at an earlier time (Amazon S3 API Reference, ListObjectVersions).

use std::collections::BTreeMap;

use http::Method;
use jiff::Timestamp;
use serde::Deserialize;

use super::api::{Api, parse};
use crate::error::Cause;

/// The versions and the delete markers of an object come in one sequence, the newest first. Only that order tells those of the
/// same second apart.
#[derive(Deserialize)]
struct Page {
    #[serde(rename = "$value")]
    elements: Vec<Element>,
}

#[derive(Deserialize)]
enum Element {
    Version(Entry),
    DeleteMarker(Entry),
    IsTruncated(bool),
    NextKeyMarker(String),
    NextVersionIdMarker(String),
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    version_id: String,
    last_modified: String,
}

/// A key, and one of its versions.
type Marker = (String, String);

/// For each key, when it last changed up to the time of interest, and its version then. `None`: it was deleted.
type Found = BTreeMap<String, (Timestamp, Option<String>)>;

/// Adds what a page says about the time `at`. Returns where the next one begins.
fn add_page(found: &mut Found, xml: &[u8], at: Timestamp) -> Result<Option<Marker>, Cause> {
    let (mut is_truncated, mut next) = (false, Marker::default());
    let mut add = |entry: Entry, exists: bool| {
        let time: Timestamp = entry.last_modified.parse()?;
        if time <= at && found.get(&entry.key).is_none_or(|(newest, _)| *newest < time) {
            found.insert(entry.key, (time, exists.then_some(entry.version_id)));
        }
        Ok::<_, Cause>(())
    };
    for element in parse::<Page>(xml)?.elements {
        match element {
            Element::Version(entry) => add(entry, true)?,
            Element::DeleteMarker(entry) => add(entry, false)?,
            Element::IsTruncated(is_so) => is_truncated = is_so,
            Element::NextKeyMarker(key) => next.0 = key,
            Element::NextVersionIdMarker(version) => next.1 = version,
            Element::Other => {}
        }
    }
    Ok(is_truncated.then_some(next))
}

#[derive(Deserialize)]
struct Versioning {
    #[serde(rename = "Status")]
    status: Option<String>,
}

impl Api {
    /// `false` also if the keys may not ask (GetBucketVersioning).
    pub(super) async fn was_never_versioned(&self) -> bool {
        let answer = self.request(Method::GET, None, &[("versioning", "")], "").await;
        answer
            .and_then(|xml| parse::<Versioning>(&xml))
            .is_ok_and(|it| it.status.is_none_or(|it| it.is_empty()))
    }

    /// The objects whose names begin with `start` and that existed at this time, each with the ID of its version then.
    pub(super) async fn versions_at(
        &self,
        start: &str,
        ms: u64,
    ) -> Result<BTreeMap<String, String>, Cause> {
        let (prefix, at) =
            (format!("{}{start}", self.prefix), Timestamp::from_millisecond(ms.try_into()?)?);
        let (mut found, mut marker) = (Found::new(), Marker::default());
        loop {
            let mut query = vec![("versions", ""), ("prefix", &prefix)];
            let markers = [("key-marker", &*marker.0), ("version-id-marker", &*marker.1)];
            query.extend(markers.into_iter().filter(|(_, value)| !value.is_empty()));
            match add_page(&mut found, &self.request(Method::GET, None, &query, "").await?, at)? {
                Some(next) if next == marker => {
                    return Err("the list of versions does not advance".into());
                }
                Some(next) => marker = next,
                None => break,
            }
        }
        let existing = found.into_iter().filter_map(|(key, (_, version))| {
            Some((key.strip_prefix(&self.prefix)?.to_owned(), version?))
        });
        Ok(existing.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `KEY/VERSION/SECOND`, and a version that begins with `x` is a delete marker.
    fn page(entries: &str, end: &str) -> Vec<u8> {
        let element = |word: &str| {
            let [key, version, second] = word.split('/').collect::<Vec<_>>()[..] else {
                panic!("{word}")
            };
            let tag = if version.starts_with('x') { "DeleteMarker" } else { "Version" };
            format!(
                "<{tag}><Key>{key}</Key><VersionId>{version}</VersionId><Owner><ID>1</ID></Owner>\
                 <LastModified>1970-01-01T00:00:0{second}.000Z</LastModified></{tag}>"
            )
        };
        let entries: String = entries.split(' ').map(element).collect();
        format!("<ListVersionsResult><Name>b</Name><KeyMarker/>{entries}{end}</ListVersionsResult>")
            .into()
    }

    #[test]
    fn the_last_change_up_to_a_time_counts() {
        let more = "<IsTruncated>true</IsTruncated><NextKeyMarker>b</NextKeyMarker>\
                    <NextVersionIdMarker>x2</NextVersionIdMarker>";
        let first = page("a/x3/5 a/2/4 a/1/1 b/x2/2", more);
        let second = page(
            "b/1/2 c/3/3 c/x2/3 c/1/2",
            "<IsTruncated>false</IsTruncated><NextVersionIdMarker/>",
        );
        for (at, expected) in [(0, ""), (2, "a1 c1"), (3, "a1 c3"), (4, "a2 c3"), (5, "c3")] {
            let (mut found, at) = (Found::new(), Timestamp::from_second(at).unwrap());
            assert_eq!(add_page(&mut found, &first, at).unwrap(), Some(("b".into(), "x2".into())));
            assert_eq!(add_page(&mut found, &second, at).unwrap(), None);
            let existing: Vec<_> =
                found.into_iter().filter_map(|(key, (_, version))| Some(key + &version?)).collect();
            assert_eq!(existing.join(" "), expected);
        }
    }
}
