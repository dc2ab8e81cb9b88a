//! How the workers follow the peer's own copy of the records.

use std::collections::BTreeMap;
use std::time::Duration;

use torus_metadata_core::Revision;

use crate::Row;

/// How often a peer looks at the records while there are jobs or schedules.
pub(super) const IDLE_TICK: Duration = Duration::from_millis(400);
/// Without them, it looks after a change, and this often: its view may be behind that copy.
pub(super) const REST: Duration = Duration::from_secs(5);

/// A table as it was last read.
pub(super) type Known<T> = (Revision, BTreeMap<String, Row<T>>);
