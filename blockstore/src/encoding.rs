//! How identifiers and specs are encoded in the messages and logs of the metadata: in CBOR. Decoding
//! checks the rules of a type. (Identifiers without rules derive their encoding.)

use minicbor::decode::{self, Decode, Decoder};
use minicbor::encode::{self, Encode, Encoder, Write};

use crate::{BlockSpec, DiskClass, ErasureCode, VolumeId};

impl<C> Encode<C> for VolumeId {
    fn encode<W: Write>(
        &self,
        to: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        to.u64(self.get())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for VolumeId {
    fn decode(from: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        Self::new(from.u64()?).ok_or_else(|| decode::Error::message("no volume can have this ID"))
    }
}

macro_rules! encode_as_text {
    ($($name:ident)*) => {$(
        impl<C> Encode<C> for $name {
            fn encode<W: Write>(
                &self,
                to: &mut Encoder<W>,
                _: &mut C,
            ) -> Result<(), encode::Error<W::Error>> {
                to.str(&self.to_string())?.ok()
            }
        }

        impl<'b, C> Decode<'b, C> for $name {
            fn decode(from: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
                from.str()?.parse().map_err(decode::Error::message)
            }
        }
    )*};
}
encode_as_text!(BlockSpec DiskClass ErasureCode);

/// Encodes a UUID as its 16 bytes: `#[cbor(with = "torus_blockstore::uuid_bytes")]`.
pub mod uuid_bytes {
    use minicbor::decode::{self, Decoder};
    use minicbor::encode::{self, Encoder, Write};
    use uuid::Uuid;

    pub fn encode<C, W: Write>(
        uuid: &Uuid,
        to: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        to.bytes(uuid.as_bytes())?.ok()
    }

    pub fn decode<C>(from: &mut Decoder<'_>, _: &mut C) -> Result<Uuid, decode::Error> {
        Uuid::from_slice(from.bytes()?).map_err(decode::Error::message)
    }
}
