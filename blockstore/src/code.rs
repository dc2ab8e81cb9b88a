//! Erasure codes, and the names of the pieces that they cut a block into.
//!
//! The code K+M cuts a sealed data block, padded with zeros to the block size, into K *data pieces*, and adds M *parity
//! pieces* of the same size. Any K of them give the block. A piece has the name of its block with the kind
//! [`Piece`](crate::BlockKind::Piece). A *part* of a block is a copy or a piece of it.

use std::fmt;
use std::str::FromStr;

/// How many data pieces and parity pieces a block is stored in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ErasureCode {
    data: u8,
    parity: u8,
}

/// The text is none of the supported codes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an erasure code; write 2+1, 2+2, 4+2 or off")]
pub struct CodeError {
    pub text: String,
}

/// One of the pieces of a code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Piece {
    code: ErasureCode,
    number: u8,
}

impl ErasureCode {
    /// In ascending order. A store divides a slot into halves or quarters, so there are two or four data pieces.
    pub const ALL: [Self; 3] =
        [Self { data: 2, parity: 1 }, Self { data: 2, parity: 2 }, Self { data: 4, parity: 2 }];

    /// How many pieces are needed to read a block.
    pub fn data(self) -> usize {
        self.data.into()
    }

    /// How many pieces may be lost.
    pub fn parity(self) -> usize {
        self.parity.into()
    }

    /// The number of all pieces.
    pub fn width(self) -> usize {
        self.data() + self.parity()
    }

    /// Bytes in each piece.
    pub fn piece_size(self, block_size: u32) -> u32 {
        block_size / u32::from(self.data)
    }

    /// The data pieces, then the parity pieces.
    pub fn pieces(self) -> impl Iterator<Item = Piece> {
        (0..self.data + self.parity).map(move |number| Piece { code: self, number })
    }

    /// Whether a block of this length is coded. Shorter ones share slots, so their copies are smaller than pieces.
    pub fn applies_to(length: u32, block_size: u32) -> bool {
        length > block_size / 8
    }

    /// Whether the pieces of a block take less space than `copies` full copies.
    pub fn is_smaller_than(self, copies: usize) -> bool {
        self.width() < copies * self.data()
    }
}

impl FromStr for ErasureCode {
    type Err = CodeError;

    fn from_str(text: &str) -> Result<Self, CodeError> {
        let name: String = text.split_whitespace().collect();
        let found = Self::ALL.into_iter().find(|code| code.to_string() == name);
        found.ok_or_else(|| CodeError { text: text.to_owned() })
    }
}

impl fmt::Display for ErasureCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl Piece {
    /// The pieces of all codes, in ascending order.
    pub fn all() -> impl Iterator<Item = Self> {
        ErasureCode::ALL.into_iter().flat_map(ErasureCode::pieces)
    }

    pub fn code(self) -> ErasureCode {
        self.code
    }

    /// Its position among the [pieces](ErasureCode::pieces) of its code.
    pub fn index(self) -> usize {
        self.number.into()
    }

    /// The value of the field `kind` in the name of the piece.
    pub(crate) fn encode(self) -> u64 {
        u32::from_le_bytes([2, self.code.data << 4 | self.code.parity, self.number, 0]).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlockRef;

    #[test]
    fn golden_name() {
        #[rustfmt::skip]
        let mut bytes = [
            1, 0, 0, 0, 0,  2, 0x42, 5,
            7, 0, 0, 0, 0, 0, 0, 0,
            9, 0, 0, 0, 0, 0, 0, 0,
        ];
        let name = BlockRef::decode(&bytes).unwrap();
        assert_eq!(name.piece(), "4+2".parse::<ErasureCode>().unwrap().pieces().last());
        assert_eq!(name.encode(), bytes);
        assert!(name.whole().parts().is_sorted());
        bytes[7] = 6;
        assert!(BlockRef::decode(&bytes).is_err());
    }

    #[test]
    fn only_supported_codes_are_parsed() {
        assert_eq!(" 2 + 1 ".parse(), Ok(ErasureCode::ALL[0]));
        for text in ["", "3+2", "4+", "4+2+1", "42"] {
            assert!(text.parse::<ErasureCode>().is_err(), "{text}");
        }
    }
}
