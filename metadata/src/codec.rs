//! The encoding of messages, log entries and stored state: CBOR with numbered fields, which the types
//! themselves derive.
//!
//! Numbers are never reused. A reader skips fields that it does not know, and rejects unknown
//! variants. So a new field is an `Option` or has `#[cbor(default)]`. (Only in an `Option` of an enum,
//! an unknown variant becomes `None`.)

#[cfg(test)]
mod tests;

use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use minicbor::encode::write::Writer;
use minicbor::{Decode, Encode};
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Encodes a log entry. (`minicbor::decode` decodes it.)
#[expect(clippy::expect_used, reason = "a vector takes everything")]
pub(crate) fn encode(value: &impl Encode<()>) -> Vec<u8> {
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

/// The messages of a gRPC method: `E` is sent, `D` is received.
pub(crate) struct Codec<E, D>(PhantomData<(E, D)>);

impl<E, D> Default for Codec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E, D> tonic::codec::Codec for Codec<E, D>
where
    E: Encode<()> + Send + 'static,
    D: for<'b> Decode<'b, ()> + Send + 'static,
{
    type Encode = E;
    type Decode = D;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<E: Encode<()>, D> Encoder for Codec<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        minicbor::encode(message, Writer::new(to.writer()))
            .map_err(|error| Status::internal(error.to_string()))
    }
}

impl<E, D: for<'b> Decode<'b, ()>> Decoder for Codec<E, D> {
    type Item = D;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<D>, Status> {
        // The message is in one piece already, so this copies nothing.
        let bytes = from.copy_to_bytes(from.remaining());
        let message = minicbor::decode(&bytes);
        message.map(Some).map_err(|error| Status::invalid_argument(error.to_string()))
    }
}
