//! A writer that computes the CRC-32 of what passes through it.

use std::io::{self, Write};

pub struct CrcWriter<W> {
    pub inner: W,
    pub crc: crc32fast::Hasher,
}

impl<W> CrcWriter<W> {
    pub fn new(inner: W) -> Self {
        Self { inner, crc: crc32fast::Hasher::new() }
    }
}

impl<W: Write> Write for CrcWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.crc.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
