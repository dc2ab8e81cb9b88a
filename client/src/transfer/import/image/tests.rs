//! What is found in images of all kinds.

use std::io::Write;
use std::os::unix::fs::FileExt;

use expect_test::{Expect, expect};
use futures::StreamExt;

use super::*;

/// A file with these bytes at these offsets, and holes between them.
fn sparse(size: u64, pieces: &[(u64, &[u8])]) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(size).unwrap();
    for (offset, bytes) in pieces {
        file.as_file().write_all_at(bytes, *offset).unwrap();
    }
    file
}

/// An image that comes through a pipe.
fn pipe(bytes: Vec<u8>) -> Image {
    let (reader, mut writer) = io::pipe().unwrap();
    std::thread::spawn(move || writer.write_all(&bytes));
    let mut file = File::from(std::os::fd::OwnedFd::from(reader));
    let mut head = Vec::new();
    (&mut file).take(HEAD).read_to_end(&mut head).unwrap();
    Image { file, size: None, length: None, head }
}

fn open(path: &Path) -> Image {
    let (kind, image) = Image::open(path, None).unwrap();
    assert_eq!(kind, Kind::Raw);
    image
}

async fn check(image: Image, size: u64, expected: Expect) {
    check_chunks(image, Some(size), expected).await;
}

async fn check_chunks(image: Image, size: Option<u64>, expected: Expect) {
    let mut lines = Vec::new();
    let mut chunks = Box::pin(image.chunks(size, Rounding::default()));
    while let Some(chunk) = chunks.next().await {
        lines.push(match chunk {
            Ok(Chunk::Data { offset, data }) => format!("{offset}+{}: {}", data.len(), data[0]),
            Ok(Chunk::Zero { offset, length }) => format!("{offset}+{length}: zero"),
            Err(error) => error.to_string(),
        });
    }
    expected.assert_eq(&lines.join("\n"));
}

#[tokio::test]
async fn holes_and_zeroes_are_skipped() {
    let file = sparse(10 << 20, &[(0, &[1; 4096]), (4096, &[0; 8192]), (5 << 20, &[2; 300_000])]);
    let image = open(file.path());
    assert_eq!(image.size, Some(10 << 20));
    check(
        image,
        10 << 20,
        expect![[r#"
        0+4096: 1
        5242880+262144: 2
        5505024+40960: 2"#]],
    )
    .await;
}

#[tokio::test]
async fn an_image_may_end_within_a_page() {
    let file = sparse(5000, &[(4096, &[7; 904])]);
    check(open(file.path()), 8192, expect!["4096+4096: 7"]).await;
}

#[tokio::test]
async fn nothing_is_in_a_hole() {
    check(open(sparse(1 << 30, &[]).path()), 1 << 30, expect![]).await;
    check(open(sparse(0, &[]).path()), 4096, expect![]).await;
}

#[tokio::test]
async fn a_pipe_is_read_to_its_end() {
    let bytes = [vec![1; 300_000], vec![0; 700_000], vec![2; 5]].concat();
    check(
        pipe(bytes.clone()),
        10 << 20,
        expect![[r#"
        0+262144: 1
        262144+40960: 1
        999424+4096: 0"#]],
    )
    .await;
    check(
        pipe(bytes),
        1_003_520,
        expect![[r#"
        0+262144: 1
        262144+40960: 1
        999424+4096: 0"#]],
    )
    .await;
    check(pipe(vec![]), 4096, expect![]).await;
    check(pipe(vec![1]), 4096, expect!["0+4096: 1"]).await;
}

#[tokio::test]
async fn a_pipe_may_hold_too_much() {
    check(
        pipe(vec![1; 8192]),
        4096,
        expect![[r#"
            0+4096: 1
            the image is longer than 4.0 KiB; give a larger --size"#]],
    )
    .await;
    check(pipe(vec![1; 8192]), 8192, expect!["0+8192: 1"]).await;
}

#[tokio::test]
async fn a_pipe_must_have_the_length_that_was_announced() {
    let announced = |bytes| pipe(vec![1; bytes]).of_length(Some(5000)).unwrap();
    check(announced(5000), 1 << 20, expect!["0+8192: 1"]).await;
    check(announced(4999), 1 << 20, expect!["0+8192: 1\nthe image has 4999 bytes instead of 5000"])
        .await;
    check(announced(5001), 1 << 20, expect!["0+8192: 1\nthe image has more than 5000 bytes"]).await;
    assert!(open(sparse(4999, &[]).path()).of_length(Some(5000)).is_err());
}

#[tokio::test]
async fn streams_are_known_by_their_beginning() {
    let mut file = sparse(0, &[]);
    file.write_all(b"TORUSVOL\x02\x00").unwrap();
    file.write_all(&[0; 200]).unwrap();
    let (kind, image) = Image::open(file.path(), None).unwrap();
    assert_eq!(kind, Kind::Stream);
    let error = image.stream().await.map(|_| ()).unwrap_err();
    expect!["the stream has format version 2, which needs a newer torusctl"]
        .assert_eq(&error.to_string());
}

#[test]
fn files_that_cannot_be_read_are_named() {
    let error =
        |path: &str| Image::open(Path::new(path), None).map(|_| ()).unwrap_err().to_string();
    expect!["/ is a directory; name an image file"].assert_eq(&error("/"));
    expect!["cannot open /no/such/image"].assert_eq(&error("/no/such/image"));
}

#[tokio::test]
async fn a_pipe_of_any_length_shows_where_it_ends() {
    check_chunks(
        pipe([vec![1; 4096], vec![0; 300_000]].concat()),
        None,
        expect![[r#"
        0+4096: 1
        4096+258048: zero
        262144+45056: zero"#]],
    )
    .await;
    check_chunks(pipe(vec![0; 262_144]), None, expect!["0+262144: zero"]).await;
}

#[test]
fn images_that_are_not_raw_are_refused_unless_the_format_is_given() {
    let mut file = sparse(0, &[]);
    file.write_all(b"\x1f\x8b\x08rest").unwrap();
    let error = Image::open(file.path(), None).map(|_| ()).unwrap_err();
    assert!(matches!(error, ImageError::Compressed { program: "zcat", .. }), "{error}");
    assert_eq!(Image::open(file.path(), Some(Format::Raw)).unwrap().0, Kind::Raw);
}
