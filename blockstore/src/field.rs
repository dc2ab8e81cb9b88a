//! The fields of binary formats, also for other crates. Integers are little-endian.

mod blocks;

use bytes::{Buf, BufMut};

/// A field, or several in a row.
pub trait Field: Sized {
    fn put(&self, out: &mut impl BufMut);

    /// Removes the field from the start of `from`. `None` if its bytes are invalid or incomplete.
    fn take(from: &mut impl Buf) -> Option<Self>;
}

/// The bytes of a field.
pub fn encode(field: &impl Field) -> Vec<u8> {
    let mut out = Vec::new();
    field.put(&mut out);
    out
}

/// The field that these bytes encode.
pub fn decode<T: Field>(mut bytes: &[u8]) -> Option<T> {
    T::take(&mut bytes).filter(|_| bytes.is_empty())
}

impl Field for u32 {
    fn put(&self, out: &mut impl BufMut) {
        out.put_u32_le(*self);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        from.try_get_u32_le().ok()
    }
}

impl Field for u64 {
    fn put(&self, out: &mut impl BufMut) {
        out.put_u64_le(*self);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        from.try_get_u64_le().ok()
    }
}

impl<const N: usize> Field for [u8; N] {
    fn put(&self, out: &mut impl BufMut) {
        out.put_slice(self);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let mut bytes = [0; N];
        from.try_copy_to_slice(&mut bytes).ok()?;
        Some(bytes)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut impl BufMut) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        Some((A::take(from)?, B::take(from)?))
    }
}

impl<A: Field, B: Field, C: Field> Field for (A, B, C) {
    fn put(&self, out: &mut impl BufMut) {
        self.0.put(out);
        self.1.put(out);
        self.2.put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        Some((A::take(from)?, B::take(from)?, C::take(from)?))
    }
}

impl<const N: usize> Field for [u64; N] {
    fn put(&self, out: &mut impl BufMut) {
        self.iter().for_each(|number| number.put(out));
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = Field::take(from)?;
        }
        Some(numbers)
    }
}

/// A list extends to the end of the bytes.
impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut impl BufMut) {
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let mut items = Vec::new();
        while from.has_remaining() {
            items.push(T::take(from)?);
        }
        Some(items)
    }
}

/// The `N` bytes at `offset`. This and the next functions panic if they are out of bounds.
pub fn array<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[offset..offset + N]);
    array
}

/// The `u16` at `offset`.
pub fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes(array(bytes, offset))
}

/// The `u32` at `offset`.
pub fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(array(bytes, offset))
}

/// The `u64` at `offset`.
pub fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(array(bytes, offset))
}
