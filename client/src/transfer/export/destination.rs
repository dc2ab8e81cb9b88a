//! Writes an export as an image or a stream, to a file or a pipe.

use std::io::{self, SeekFrom};

use tokio::io::{AsyncSeekExt, AsyncWriteExt, BufWriter, copy, repeat};

use crate::Failure;
use crate::stream::{Chunk, Header, StreamWriter};
use crate::transfer::output_file::{NewFile, OutputError, OutputPath};

/// Bytes that are buffered before they are written.
const BUFFER: usize = 1 << 20;

type Output = BufWriter<tokio::fs::File>;

/// An export that is being written.
pub(crate) struct Destination {
    /// `None`: standard output.
    file: Option<NewFile>,
    form: Form,
}

enum Form {
    /// In a file, holes are skipped; a pipe gets zeroes.
    Image { to: Output, position: u64, size: u64 },
    /// A full stream leaves out holes.
    Stream { to: StreamWriter<Output>, with_zeroes: bool },
}

impl Destination {
    /// Begins a stream if there is a `header`, else an image of `size` bytes.
    pub(crate) async fn begin(
        place: OutputPath,
        header: Option<Header>,
        size: u64,
    ) -> Result<Self, Failure> {
        let (file, output) = place.create()?;
        let output = tokio::fs::File::from_std(output);
        let form = match header {
            Some(header) => {
                let output = BufWriter::with_capacity(BUFFER, output);
                let with_zeroes = header.from.is_some();
                Form::Stream { to: StreamWriter::begin(output, &header).await?, with_zeroes }
            }
            None => {
                if let Some(file) = &file {
                    output.set_len(size).await.map_err(|source| file.error(source))?;
                }
                let to = BufWriter::with_capacity(BUFFER, output);
                Form::Image { to, position: 0, size }
            }
        };
        Ok(Self { file, form })
    }

    /// Writes a chunk, which must follow the one before. Returns whether the format needs it.
    pub(crate) async fn write(&mut self, chunk: &Chunk) -> Result<bool, Failure> {
        match (&mut self.form, chunk) {
            (Form::Stream { with_zeroes: false, .. } | Form::Image { .. }, Chunk::Zero { .. }) => {
                return Ok(false);
            }
            (Form::Stream { to, .. }, chunk) => to.write(chunk).await?,
            (Form::Image { to, position, .. }, Chunk::Data { offset, data }) => {
                let written = async {
                    skip(to, self.file.is_some(), *position, *offset).await?;
                    to.write_all(data).await
                };
                written.await.map_err(|source| error(self.file.as_ref(), source))?;
                *position = chunk.end();
            }
        }
        Ok(true)
    }

    /// Ends the output. A file is synced then, and still has to be [kept](NewFile::keep).
    pub(crate) async fn end(self) -> Result<Option<NewFile>, Failure> {
        let Self { file, form } = self;
        let mut to = match form {
            Form::Stream { to, .. } => to.end().await?,
            Form::Image { mut to, position, size } => {
                let filled = skip(&mut to, file.is_some(), position, size).await;
                filled.map_err(|source| error(file.as_ref(), source))?;
                to
            }
        };
        let ended = async {
            to.flush().await?;
            if file.is_some() { to.get_ref().sync_all().await } else { Ok(()) }
        };
        ended.await.map_err(|source| error(file.as_ref(), source))?;
        Ok(file)
    }
}

/// Leaves a hole in a file; writes zeroes to a pipe.
async fn skip(to: &mut Output, is_file: bool, from: u64, end: u64) -> io::Result<()> {
    match end.saturating_sub(from) {
        0 => Ok(()),
        _ if is_file => to.seek(SeekFrom::Start(end)).await.map(drop),
        length => copy(&mut tokio::io::AsyncReadExt::take(repeat(0), length), to).await.map(drop),
    }
}

fn error(file: Option<&NewFile>, source: io::Error) -> OutputError {
    match file {
        Some(file) => file.error(source),
        None => OutputError::Output(source),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;

    use bytes::Bytes;

    use super::*;
    use crate::stream::{Moment, StreamReader};

    const SIZE: u64 = 10 << 20;

    async fn begin(folder: &Path, header: Option<Header>) -> Destination {
        let place = OutputPath::check(&folder.join("disk.img"), true).unwrap();
        Destination::begin(place, header, SIZE).await.unwrap()
    }

    fn data(offset: u64, byte: u8) -> Chunk {
        Chunk::Data { offset, data: Bytes::from(vec![byte; 4096]) }
    }

    #[tokio::test]
    async fn holes_stay_holes() {
        let folder = tempfile::tempdir().unwrap();
        let mut destination = begin(folder.path(), None).await;
        assert!(destination.write(&data(4096, 1)).await.unwrap());
        assert!(!destination.write(&Chunk::Zero { offset: 8192, length: 4096 }).await.unwrap());
        assert!(destination.write(&data(SIZE - 4096, 2)).await.unwrap());
        destination.end().await.unwrap().unwrap().keep().unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        let path = folder.path().join("disk.img");
        let bytes = fs::read(&path).unwrap();
        assert_eq!(bytes.len() as u64, SIZE);
        assert_eq!((bytes[4095], bytes[4096], bytes[8192], bytes[bytes.len() - 1]), (0, 1, 0, 2));
        assert!(fs::metadata(path).unwrap().blocks() * 512 < SIZE / 2);
    }

    #[tokio::test]
    async fn a_stream_of_changes_contains_zeroes() {
        let folder = tempfile::tempdir().unwrap();
        for is_full in [true, false] {
            let moment = Moment { name: "mon".to_owned(), created_ms: 1, size: SIZE };
            let from = (!is_full).then(|| moment.clone());
            let header = Header { volume: "disk".to_owned(), to: moment, from };
            let mut destination = begin(folder.path(), Some(header.clone())).await;
            let zero = Chunk::Zero { offset: 8192, length: 4096 };
            assert!(destination.write(&data(4096, 1)).await.unwrap());
            assert_eq!(destination.write(&zero).await.unwrap(), !is_full);
            destination.end().await.unwrap().unwrap().keep().unwrap();
            let bytes = fs::read(folder.path().join("disk.img")).unwrap();
            let mut stream = StreamReader::begin(&bytes[..]).await.unwrap();
            assert_eq!(stream.header(), &header);
            assert_eq!(stream.next().await.unwrap(), Some(data(4096, 1)));
            assert_eq!(stream.next().await.unwrap(), (!is_full).then_some(zero));
        }
    }

    #[tokio::test]
    async fn an_incomplete_file_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let mut destination = begin(folder.path(), None).await;
        destination.write(&data(0, 1)).await.unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        drop(destination);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        drop(begin(folder.path(), None).await.end().await.unwrap());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
