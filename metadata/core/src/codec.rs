//! The encoding of messages, log entries and stored state: CBOR with numbered fields, which the types
//! themselves derive.
//!
//! Numbers are never reused. A reader skips fields that it does not know, and rejects unknown
//! variants. So a new field is an `Option` or has `#[cbor(default)]`. (Only in an `Option` of an enum,
//! an unknown variant becomes `None`.)

#[cfg(test)]
mod tests;

use std::marker::PhantomData;

use minicbor::{Decode, Encode};

/// Encodes a log entry. (`minicbor::decode` decodes it.)
#[expect(clippy::expect_used, reason = "a vector takes everything")]
pub fn encode(value: &impl Encode<()>) -> Vec<u8> {
    // Most log entries and volumes fit, so that the vector does not grow.
    let mut bytes = Vec::with_capacity(256);
    minicbor::encode(value, &mut bytes).expect("encoding cannot fail");
    bytes
}

/// A value that is kept for long and seldom read. An encoded volume takes a tenth of the memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packed<T>(Box<[u8]>, PhantomData<T>);

impl<T: Encode<()> + for<'b> Decode<'b, ()>> Packed<T> {
    pub(crate) fn of(value: &T) -> Self {
        // To shrink the vector would leave a hole in the heap.
        Self(encode(value)[..].into(), PhantomData)
    }

    #[expect(clippy::expect_used, reason = "this program has encoded it")]
    pub(crate) fn unpack(&self) -> T {
        minicbor::decode(&self.0).expect("the value can be decoded")
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }
}
