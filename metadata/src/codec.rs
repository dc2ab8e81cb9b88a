//! The gRPC codec: messages have the same CBOR encoding as log entries and the stored state.

#[cfg(test)]
mod tests;

use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use minicbor::encode::write::Writer;
use minicbor::{Decode, Encode};
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};
#[cfg(feature = "member")]
pub(crate) use torus_metadata_core::codec::encode;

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
