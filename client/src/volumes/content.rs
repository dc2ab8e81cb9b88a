//! Reads a volume, or the changes in it, with many requests in flight. Also what else import and export
//! have in common: finding pages of zeroes, and reporting.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, TryStreamExt, stream};
use torus_volume::{Change, Error, PAGE, Volume, changes};

use crate::size::Bytes as Size;
use crate::stream::{Chunk, MAX_DATA};

/// Bytes of one read or write: large enough to be efficient.
pub const PIECE: usize = 256 << 10;
/// Reads or writes in flight.
pub const IN_FLIGHT: usize = 64;
const _: () = assert!(PIECE <= MAX_DATA && PIECE.is_multiple_of(PAGE as usize));
/// Bytes of a volume whose map is read at once.
const WINDOW: u32 = 1 << 30;

static ZEROES: [u8; PAGE as usize] = [0; PAGE as usize];

/// A part of a volume that an export contains.
struct Range {
    offset: u64,
    length: u64,
    /// `false`: it became zero.
    is_data: bool,
}

/// The data of `volume`, in order and in pieces; with `from`, only what changed since then.
fn ranges<'a>(
    volume: &'a Volume,
    from: Option<&'a Volume>,
) -> impl Stream<Item = Result<Range, Error>> + 'a {
    let windows = stream::try_unfold(0, move |at| async move {
        let at = volume.skip_holes(at).await?.min(from.unwrap_or(volume).skip_holes(at).await?);
        let left = volume.size().saturating_sub(at);
        let length = u32::try_from(left).map_or(WINDOW, |left| left.min(WINDOW));
        if length == 0 {
            return Ok::<_, Error>(None);
        }
        let runs: Vec<(u64, Option<Change>)> = match from {
            Some(from) => changes(from, volume, at, length).await?,
            None => {
                let runs = volume.mapped(at, length).await?.into_iter();
                let change =
                    |(length, mapped): (u32, bool)| (length.into(), mapped.then_some(Change::Data));
                runs.map(change).collect()
            }
        };
        let (mut ranges, mut offset) = (Vec::new(), at);
        for (length, change) in runs {
            match change {
                Some(Change::Data) => {
                    ranges.extend(pieces(offset, length).map(|(offset, length)| Range {
                        offset,
                        length: length.into(),
                        is_data: true,
                    }))
                }
                Some(Change::Zero) => ranges.push(Range { offset, length, is_data: false }),
                None => {}
            }
            offset += length;
        }
        Ok(Some((stream::iter(ranges.into_iter().map(Ok)), at + u64::from(length))))
    });
    windows.try_flatten()
}

/// The content of `volume`, in order, without holes; with `from`, only what changed since then.
pub fn chunks<'a>(
    volume: &'a Volume,
    from: Option<&'a Volume>,
) -> impl Stream<Item = Result<Vec<Chunk>, Error>> + 'a {
    let read = async move |Range { offset, length, is_data }| match is_data {
        true => Ok(sift(offset, &read(volume, offset, length).await?)),
        false => Ok(vec![Chunk::Zero { offset, length }]),
    };
    ranges(volume, from).map_ok(read).try_buffered(IN_FLIGHT)
}

/// Whether a volume has the content of its snapshot. Only data that is not shared is read.
pub async fn is_same(snapshot: &Volume, volume: &Volume) -> Result<bool, Error> {
    if snapshot.size() != volume.size() {
        return Ok(false);
    }
    let split = |range: Range| stream::iter(pieces(range.offset, range.length).map(Ok));
    let differing = ranges(volume, Some(snapshot)).map_ok(split).try_flatten();
    let same = differing.map_ok(async |(offset, length): (u64, u32)| {
        let length = length.into();
        Ok(read(snapshot, offset, length).await? == read(volume, offset, length).await?)
    });
    same.try_buffer_unordered(IN_FLIGHT).try_all(async |same| same).await
}

/// Reads a piece.
async fn read(volume: &Volume, offset: u64, length: u64) -> Result<Bytes, Error> {
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    Ok(whole(volume.read(offset, length).await?))
}

/// Splits `data`, which belongs at `offset`, into ranges of data and ranges of zeroes, by pages.
pub fn sift(offset: u64, data: &Bytes) -> Vec<Chunk> {
    let mut chunks = Vec::new();
    let mut run: Option<(usize, bool)> = None;
    let mut cut = |from: usize, to: usize, is_zero: bool| {
        let (at, length) = (offset + from as u64, (to - from) as u64);
        chunks.push(match is_zero {
            true => Chunk::Zero { offset: at, length },
            false => Chunk::Data { offset: at, data: owned(data, from, to) },
        });
    };
    for (index, page) in data.chunks(ZEROES.len()).enumerate() {
        let (at, is_zero) = (index * ZEROES.len(), page == &ZEROES[..page.len()]);
        match run {
            Some((_, same)) if same == is_zero => {}
            Some((from, other)) => {
                cut(from, at, other);
                run = Some((at, is_zero));
            }
            None => run = Some((at, is_zero)),
        }
    }
    if let Some((from, is_zero)) = run {
        cut(from, data.len(), is_zero);
    }
    chunks
}

/// A part of a buffer; copied, so that it does not keep the whole buffer in memory.
fn owned(data: &Bytes, from: usize, to: usize) -> Bytes {
    match to - from == data.len() {
        true => data.clone(),
        false => Bytes::copy_from_slice(&data[from..to]),
    }
}

/// Splits a range at multiples of [`PIECE`]; returns offsets and lengths.
fn pieces(offset: u64, length: u64) -> impl Iterator<Item = (u64, u32)> {
    let (mut at, end, piece) = (offset, offset + length, PIECE as u64);
    std::iter::from_fn(move || {
        let length = (end - at).min(piece - at % piece);
        let offset = at;
        at += length;
        u32::try_from(length).ok().filter(|length| *length > 0).map(|length| (offset, length))
    })
}

/// Joins adjacent pieces.
fn whole(pieces: Vec<Bytes>) -> Bytes {
    match <[Bytes; 1]>::try_from(pieces) {
        Ok([piece]) => piece,
        Err(pieces) => {
            let mut data = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
            pieces.iter().for_each(|piece| data.extend_from_slice(piece));
            data.freeze()
        }
    }
}

/// Bytes of data that were transferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally(pub u64);

impl Tally {
    pub fn count(&mut self, chunk: &Chunk) {
        if let Chunk::Data { data, .. } = chunk {
            self.0 += data.len() as u64;
        }
    }

    /// `1.2 GiB of data in 3.4 s, 360 MiB/s`.
    pub fn sentence(self, elapsed: Duration) -> String {
        let seconds = elapsed.as_secs_f64();
        format!("{} of data in {seconds:.1} s, {}/s", Size(self.0), rate(self.0, elapsed))
    }
}

fn rate(bytes: u64, elapsed: Duration) -> Size {
    let milliseconds = elapsed.as_millis().max(1);
    Size(u64::try_from(u128::from(bytes) * 1000 / milliseconds).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    /// A page each: `.` zero, else data.
    #[track_caller]
    fn check(pages: &str, expected: Expect) {
        let bytes: Vec<u8> = pages
            .bytes()
            .flat_map(|page| [if page == b'.' { 0 } else { page }; PAGE as usize])
            .collect();
        let chunks = sift(1 << 20, &bytes.into()).into_iter().map(|chunk| match chunk {
            Chunk::Zero { offset, length } => format!("{} zero {}", offset >> 12, length >> 12),
            Chunk::Data { offset, data } => format!("{} data {}", offset >> 12, data.len() >> 12),
        });
        expected.assert_eq(&chunks.collect::<Vec<_>>().join(", "));
    }

    #[test]
    fn zero_pages_are_found() {
        check("", expect![""]);
        check("...", expect!["256 zero 3"]);
        check("abc", expect!["256 data 3"]);
        check(".ab..c", expect!["256 zero 1, 257 data 2, 259 zero 2, 261 data 1"]);
    }

    #[test]
    fn the_end_of_an_image_is_no_whole_page() {
        let chunks = sift(0, &Bytes::from_static(&[0, 0, 1]));
        assert_eq!(chunks, [Chunk::Data { offset: 0, data: Bytes::from_static(&[0, 0, 1]) }]);
        assert_eq!(sift(5, &Bytes::from_static(&[0; 3])), [Chunk::Zero { offset: 5, length: 3 }]);
    }

    #[test]
    fn pieces_are_aligned() {
        let piece = PIECE as u64;
        assert_eq!(pieces(0, 4096).collect::<Vec<_>>(), [(0, 4096)]);
        assert_eq!(
            pieces(piece - 4096, piece + 8192).collect::<Vec<_>>(),
            [(piece - 4096, 4096), (piece, 256 << 10), (2 * piece, 4096)]
        );
        assert_eq!(pieces(7, 0).count(), 0);
    }

    #[test]
    fn pieces_are_put_together() {
        let pieces = [&b"to"[..], b"", b"rus"].map(Bytes::from_static);
        assert_eq!(whole(pieces.to_vec()), "torus");
        assert_eq!(whole(vec![]), "");
    }

    #[test]
    fn a_transfer_is_reported_with_its_rate() {
        let tally = Tally(3 << 20);
        let elapsed = Duration::from_millis(1500);
        expect!["3.0 MiB of data in 1.5 s, 2.0 MiB/s"].assert_eq(&tally.sentence(elapsed));
    }
}
