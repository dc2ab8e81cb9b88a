//! Writes a stream, chunk by chunk.

use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::chunk::{Chunk, Fixed, MAX_DATA};
use super::{Header, MAGIC, StreamError, VERSION};

/// A stream that is being written.
#[derive(Debug)]
pub struct StreamWriter<W> {
    to: W,
    /// The CRC of the last chunk, which is part of that of the next one.
    crc: u32,
}

impl<W: AsyncWrite + Unpin> StreamWriter<W> {
    /// Begins a stream.
    pub async fn begin(mut to: W, header: &Header) -> Result<Self, StreamError> {
        let json = serde_json::json!(header).to_string();
        let length = u32::try_from(json.len()).unwrap_or(u32::MAX);
        let mut bytes = MAGIC.to_vec();
        bytes.extend(VERSION.to_le_bytes());
        bytes.extend(length.to_le_bytes());
        bytes.extend(json.as_bytes());
        let crc = crc32fast::hash(&bytes);
        bytes.extend(crc.to_le_bytes());
        to.write_all(&bytes).await.map_err(StreamError::Write)?;
        Ok(Self { to, crc })
    }

    /// Writes a chunk, which must follow the one before and not be empty.
    pub async fn write(&mut self, chunk: &Chunk) -> Result<(), StreamError> {
        match chunk {
            Chunk::Zero { offset, length } => {
                self.put(Fixed::Zero { offset: *offset, length: *length }).await
            }
            Chunk::Data { offset, data } => {
                assert!((1..=MAX_DATA).contains(&data.len()), "a chunk of {} bytes", data.len());
                let (length, crc) = (data.len(), crc32fast::hash(data));
                self.put(Fixed::Data { offset: *offset, length, crc }).await?;
                self.to.write_all(data).await.map_err(StreamError::Write)
            }
        }
    }

    /// Ends the stream; readers refuse one without an end.
    pub async fn end(mut self) -> Result<W, StreamError> {
        self.put(Fixed::End).await?;
        self.to.flush().await.map_err(StreamError::Write)?;
        Ok(self.to)
    }

    async fn put(&mut self, fixed: Fixed) -> Result<(), StreamError> {
        let (bytes, crc) = fixed.encode(self.crc);
        self.crc = crc;
        self.to.write_all(&bytes).await.map_err(StreamError::Write)
    }
}
