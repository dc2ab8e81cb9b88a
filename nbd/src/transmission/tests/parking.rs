//! Tests of transmissions that are parked and continued.

use super::bounds::BlockingExport;
use super::*;

/// Serves until the connection is idle, shuts down, and returns the backlog.
async fn serve_and_park(
    stream: &mut DuplexStream,
    export: &dyn Export,
    headers: Headers,
    backlog: Backlog,
) -> Backlog {
    let shutdown = CancellationToken::new();
    let settings = Settings {
        migration: &ThreadMigration::new(&crate::Helpers::default()),
        shutdown: &shutdown,
        parks: true,
        budget: Budget::new(1 << 30),
        stall_timeout: Some(Duration::from_secs(10)),
        drain_timeout: Duration::from_secs(30),
        member: None,
        progress: None,
    };
    let params = ConnectionParams::new(&export.info(), headers, Vec::new());
    // The clock is paused, so it moves only when nothing else does.
    let stop = sleep(Duration::from_secs(1)).map(|()| shutdown.cancel());
    match tokio::join!(transmit(stream, backlog, export, params, settings), stop).0 {
        End::Parked(backlog) => backlog,
        end => panic!("{end}"),
    }
}

fn request(command: u16, cookie: u64, length: u64, headers: Headers) -> Vec<u8> {
    let header = RequestHeader { flags: 0, command, cookie, offset: 0, length };
    header.encode(headers == Headers::Extended)
}

/// The replies to a write and a read, if the server restarts whenever this many bytes were sent or received.
async fn replies(headers: Headers, step: usize) -> Vec<u8> {
    let data = Vec::from_iter((0..2000_u32).map(|at| at.to_le_bytes()[0]));
    let requests =
        [request(CMD_WRITE, 1, 2000, headers), data, request(CMD_READ, 2, 2000, headers)].concat();
    let (disk, (mut client, mut server)) = (MemoryDisk::new(SIZE), duplex(step));
    let (mut pieces, mut backlog, mut replies) =
        (requests.chunks(step), Backlog::default(), Vec::new());
    loop {
        let piece = pieces.next();
        client.write_all(piece.unwrap_or_default()).await.unwrap();
        backlog = serve_and_park(&mut server, &disk, headers, backlog).await;
        while client.read_buf(&mut replies).now_or_never().is_some() {}
        if piece.is_none() && backlog == Backlog::default() {
            return replies;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn requests_and_replies_can_be_interrupted_anywhere() {
    for headers in [Headers::Simple, Headers::Structured, Headers::Extended] {
        let whole = replies(headers, 1 << 20).await;
        assert!(whole.len() > 2000 && whole.ends_with(&[205, 206, 207]));
        for step in [1, 7, 28, 1500] {
            assert_eq!(replies(headers, step).await, whole, "{headers:?}, {step}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_does_not_finish_is_left_to_the_next_server() {
    let (export, (mut client, mut server)) = (BlockingExport::new(SIZE), duplex(4096));
    let write = |cookie| [request(CMD_WRITE, cookie, 512, Headers::Simple), vec![7; 512]].concat();
    let input = [&write(1), &write(2)[..100]].concat();
    client.write_all(&input).await.unwrap();
    let backlog = serve_and_park(&mut server, &*export, Headers::Simple, Backlog::default()).await;
    assert_eq!(backlog, Backlog { input, output: Vec::new() });
}

#[tokio::test(start_paused = true)]
async fn a_long_request_that_ends_early_is_left_to_the_next_server() {
    let (export, (mut client, mut server)) = (BlockingExport::new(1 << 30), duplex(4096));
    let input = request(CMD_TRIM, 1, 1 << 30, Headers::Simple);
    client.write_all(&input).await.unwrap();
    let first_slice = sleep(Duration::from_secs(2)).map(|()| export.permits.add_permits(1));
    let parking = serve_and_park(&mut server, &*export, Headers::Simple, Backlog::default());
    assert_eq!(tokio::join!(parking, first_slice).0, Backlog { input, output: Vec::new() });
}

#[tokio::test(start_paused = true)]
async fn the_payload_of_a_rejected_write_is_not_taken_for_requests() {
    let (disk, (mut client, mut server)) = (MemoryDisk::new(512), duplex(4096));
    client.write_all(&request(CMD_WRITE, 1, 1024, Headers::Simple)).await.unwrap();
    let input = request(CMD_FLUSH, 2, 0, Headers::Simple);
    let rest = async {
        sleep(Duration::from_secs(2)).await;
        client.write_all(&[&[0; 1024], &input[..]].concat()).await.unwrap();
    };
    let parking = serve_and_park(&mut server, &disk, Headers::Simple, Backlog::default());
    assert_eq!(tokio::join!(parking, rest).0, Backlog { input, output: Vec::new() });
    assert_eq!(client.read_u64().await.unwrap(), 0x6744_6698_0000_001c, "ENOSPC");
}
