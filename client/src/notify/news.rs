//! What a message says about problems.

use minicbor::{Decode, Encode};
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::clock::utc;
use crate::status::problem::Severity;

/// The code and the subject of a problem.
pub(super) type Key = (String, String);
/// How bad a problem is: its severity, and then its extent.
pub(super) type Impact = (Severity, u64);

/// A problem. Version 0.2.0 knows the first three fields.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    #[n(0)]
    pub code: String,
    #[n(1)]
    pub critical: bool,
    #[n(2)]
    pub message: String,
    #[n(3)]
    #[cbor(default)]
    pub is_notice: bool,
    #[n(4)]
    #[cbor(default)]
    pub subject: String,
    #[n(5)]
    #[cbor(default)]
    pub extent: u64,
    /// What the cluster was called when the problem began. Alertmanager knows the alert by that.
    #[n(6)]
    pub(super) cluster: Option<String>,
}

impl Entry {
    pub fn new(code: String, subject: String, severity: Severity, message: String) -> Self {
        let critical = severity == Severity::Critical;
        let is_notice = severity == Severity::Notice;
        Self { code, critical, message, is_notice, subject, extent: 0, cluster: None }
    }

    /// What services that know only alerts get for a test message of this time.
    pub(super) fn of_test(at_ms: u64) -> Self {
        let text = "this is a test message".to_owned();
        Self::new("test".to_owned(), utc(at_ms), Severity::Notice, text)
    }

    /// Whether services take both for the same alert.
    pub(super) fn is_alert(&self, other: &Self) -> bool {
        (&self.code, &self.subject, self.impact()) == (&other.code, &other.subject, other.impact())
    }

    pub fn severity(&self) -> Severity {
        match self {
            Self { critical: true, .. } => Severity::Critical,
            Self { is_notice: true, .. } => Severity::Notice,
            _ => Severity::Warning,
        }
    }

    pub(super) fn key(&self) -> Key {
        (self.code.clone(), self.subject.clone())
    }

    pub(super) fn impact(&self) -> Impact {
        (self.severity(), self.extent)
    }
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = json!({
            "code": self.code,
            "subject": self.subject,
            "severity": self.severity(),
            "critical": self.critical,
            "message": self.message,
        });
        fields.serialize(serializer)
    }
}

/// The most severe problems come first.
#[derive(Clone, Debug, Default, Encode, Decode, Serialize)]
pub struct News {
    /// Including those that have become worse.
    #[n(0)]
    pub began: Vec<Entry>,
    #[n(1)]
    pub ended: Vec<Entry>,
    #[n(2)]
    pub open: Vec<Entry>,
    /// What the receiver was told before about those that have become worse.
    #[n(3)]
    #[cbor(default)]
    pub replaced: Vec<Entry>,
}

impl News {
    pub(super) fn changes(&self) -> usize {
        self.began.len() + self.ended.len()
    }

    /// A test message names no problem.
    pub(super) fn is_test(&self) -> bool {
        self.changes() == 0 && self.open.is_empty()
    }
}
