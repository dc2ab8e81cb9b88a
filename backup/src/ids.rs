//! The IDs of objects in a store, and random ones.

use minicbor::{Decode, Encode};

use crate::world::random_uuid;

/// An object that never changes, in the folder of its series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
pub struct ObjectId {
    /// The backup that has added it. So a later backup never writes a name that is about to be deleted.
    #[n(0)]
    pub(crate) number: u64,
    #[cbor(n(1), with = "minicbor::bytes")]
    pub(crate) hash: [u8; 32],
}

impl ObjectId {
    pub(crate) fn name(&self, folder: &str) -> String {
        let hash: String = self.hash.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("data/{folder}/{}/{hash}", self.number)
    }

    /// The number in the name of an object below `data/`.
    pub(crate) fn number_in(name: &str) -> Option<u64> {
        name.rsplit('/').nth(1)?.parse().ok()
    }
}

pub(crate) fn random() -> u64 {
    let (high, low) = random_uuid().as_u64_pair();
    high ^ low
}

pub(crate) fn random_name() -> String {
    random_uuid().simple().to_string()
}
