//! Encoding, decoding and damaged streams.

use bytes::Bytes;
use expect_test::{Expect, expect};

use super::*;

fn header(incremental: bool) -> Header {
    let moment =
        |created_ms: u64, name: &str| Moment { name: name.to_owned(), created_ms, size: 1 << 20 };
    Header {
        volume: "disk".to_owned(),
        to: moment(7, "tue"),
        from: incremental.then(|| moment(6, "mon")),
    }
}

/// A page of data and a range of zeroes.
fn chunks() -> Vec<Chunk> {
    vec![
        Chunk::Data { offset: 4096, data: Bytes::from_static(b"torus") },
        Chunk::Zero { offset: 8192, length: 65536 },
        Chunk::Data { offset: 1_000_000, data: Bytes::from_static(b"!") },
    ]
}

async fn write(header: &Header, chunks: &[Chunk]) -> Vec<u8> {
    let mut stream = StreamWriter::begin(Vec::new(), header).await.unwrap();
    for chunk in chunks {
        stream.write(chunk).await.unwrap();
    }
    stream.end().await.unwrap()
}

async fn read(bytes: &[u8]) -> Result<(Header, Vec<Chunk>), StreamError> {
    let mut stream = StreamReader::begin(bytes).await?;
    let mut chunks = Vec::new();
    while let Some(chunk) = stream.next().await? {
        chunks.push(chunk);
    }
    Ok((stream.header().clone(), chunks))
}

async fn check(bytes: &[u8], expected: Expect) {
    let found = match read(bytes).await {
        Ok((header, chunks)) => format!("{} chunks of {}", chunks.len(), header.volume),
        Err(error) => error.to_string(),
    };
    expected.assert_eq(&found);
}

#[tokio::test]
async fn golden_bytes() {
    let stream = write(&header(true), &chunks()).await;
    let (head, chunks) = stream.split_at(PREFIX + 119);
    assert_eq!(head[..PREFIX], *b"TORUSVOL\x01\0\0\0\x77\0\0\0");
    let json = br#"{"from":{"created_ms":6,"name":"mon","size":1048576},"to":{"created_ms":7,"name":"tue","size":1048576},"volume":"disk"}"#;
    assert_eq!(head[PREFIX..], json[..]);
    #[rustfmt::skip]
    let expected = [
        0x23, 0x8a, 0x26, 0x17,
        0x01, 0x00, 0x00, 0x00, 0x4c, 0x47, 0x04, 0x65, 0x00, 0x10, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x05, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xdd, 0xb7, 0x4d, 0xf3,
        0x74, 0x6f, 0x72, 0x75, 0x73,
        0x02, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x20, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x00, 0x00, 0x01, 0x00, 0x00, 0x00, 0x00, 0x00, 0x23, 0x4b, 0x16, 0x85,
        0x01, 0x00, 0x00, 0x00, 0xd3, 0xff, 0x6b, 0x9e, 0x40, 0x42, 0x0f, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x01, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xa4, 0xfb, 0xef, 0x10,
        0x21,
        0x03, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x3c, 0x94, 0xd1, 0x51,
    ];
    assert_eq!(chunks, expected);
}

#[tokio::test]
async fn what_was_written_is_read() {
    for header in [header(true), header(false)] {
        let found = read(&write(&header, &chunks()).await).await.unwrap();
        assert_eq!(found, (header.clone(), chunks()));
        assert_eq!(read(&write(&header, &[]).await).await.unwrap(), (header, vec![]));
    }
}

#[tokio::test]
async fn every_flipped_bit_is_refused() {
    let bytes = write(&header(true), &chunks()).await;
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << bit;
            assert!(read(&flipped).await.is_err(), "bit {bit} of byte {at}");
        }
    }
}

#[tokio::test]
async fn every_shorter_stream_is_refused() {
    let bytes = write(&header(true), &chunks()).await;
    for length in 0..bytes.len() {
        let result = read(&bytes[..length]).await;
        assert!(matches!(result, Err(StreamError::Truncated { .. })), "{length} bytes");
    }
}

#[tokio::test]
async fn chunks_count_only_at_their_own_place() {
    let (whole, one) = (write(&header(true), &chunks()).await, write(&header(true), &[]).await);
    let start = one.len() - chunk::Fixed::LEN;
    let (first, second) = (start + chunk::Fixed::LEN + 5, start + 2 * chunk::Fixed::LEN + 5);
    let damaged = async |bytes: Vec<u8>, at: usize| {
        let error = read(&bytes).await.unwrap_err();
        assert!(
            matches!(error, StreamError::Damaged { at: found } if found == at as u64),
            "{error}"
        );
    };
    damaged([&whole[..first], &whole[second..]].concat(), first).await;
    damaged([&whole[..first], &whole[start..]].concat(), first).await;
    let other = write(&header(false), &chunks()).await;
    let other_start = write(&header(false), &[]).await.len() - chunk::Fixed::LEN;
    damaged([&one[..start], &other[other_start..]].concat(), start).await;
}

#[tokio::test]
async fn chunks_must_be_in_order_and_within_the_volume() {
    let [first, second, third] = chunks().try_into().unwrap();
    let bytes = write(&header(true), &[second, first]).await;
    assert!(matches!(read(&bytes).await, Err(StreamError::Damaged { .. })));
    let mut small = header(true);
    small.to.size = 1_000_000;
    assert!(matches!(read(&write(&small, &[third]).await).await, Err(StreamError::Damaged { .. })));
}

#[tokio::test]
async fn names_cannot_command_a_terminal() {
    let mut evil = header(false);
    evil.volume = "disk\x1b[2J".to_owned();
    check(&write(&evil, &[]).await, expect!["the header of the stream is damaged"]).await;
}

#[tokio::test]
async fn other_bytes_are_named() {
    let bytes = write(&header(true), &chunks()).await;
    check(&[0; 512], expect!["this is not a stream written by 'torusctl volume export'"]).await;
    let mut newer = bytes.clone();
    newer[8] = 2;
    check(&newer, expect!["the stream has format version 2, which needs a newer torusctl"]).await;
    let longer = [&bytes[..], b"\n"].concat();
    check(&longer, expect!["the stream has extra bytes after its end, at byte 257"]).await;
    check(&bytes, expect!["3 chunks of disk"]).await;
}
