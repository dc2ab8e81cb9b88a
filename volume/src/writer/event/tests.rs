//! Drives a writer with a script of events.

use std::future::pending;
use std::time::Duration;

use expect_test::{Expect, expect};
use tokio::sync::oneshot;
use tokio::time::timeout;
use torus_blockstore::Epoch;

use super::*;
use crate::Services;
use crate::cluster::Cluster;
use crate::map::Map;
use crate::open::{lock, start_generation};
use crate::session::open_session;
use crate::status::Status;
use crate::volume::tests::World;
use crate::writer::{Phase, Start, TICK};

async fn writer(services: Services, metadata: Volume) -> Writer {
    let options = World::options();
    let session = open_session(&services.meta, &options).await.unwrap();
    let epoch = lock(&services, &metadata, session, None).await.unwrap();
    let mut cluster = Cluster::new(&services, &metadata, epoch, &options, None);
    let mut inodes = cluster.clone().reserve_inodes(16).await.unwrap();
    cluster.identity.inode = inodes.remove(0);
    let (head, window) = start_generation(&cluster, &metadata, true).await.unwrap();
    let start = Start {
        map: Map::new(metadata.id, metadata.block_spec.clone()),
        head,
        is_map_ahead: false,
        is_first_writer: false,
        tail: None,
        time: None,
        journal: None,
        window,
        inodes,
        status: Status::new(metadata.size, Error::Closed),
        phase: Phase::Open,
        metadata,
        groups: services.groups,
    };
    Writer::new(cluster, &options, start, pending())
}

/// The steps are `write` of a new page, `flush`, `5min` of ticks, the name of an event that is ready, and `lost` or `fenced` for the
/// failure of an append. Shows after each which requests are answered, and which events are ready.
#[track_caller]
fn check(script: &str, expected: Expect) {
    let mut world = World::new(3, 2);
    let (services, metadata) = (world.services(), world.metadata("v"));
    let mut output = String::new();
    world.client().block_on(async {
        let _followed = services.view.follow(metadata.id).await.unwrap();
        let mut writer = writer(services, metadata).await;
        let (mut ready, mut waiting): (Vec<Event>, Vec<_>) = Default::default();
        for (page, step) in (0..).zip(script.split(' ')) {
            let mut reply = || {
                let (reply, answer) = oneshot::channel();
                waiting.push((step, answer));
                reply
            };
            let mut take =
                |name| ready.remove(ready.iter().position(|it| <&str>::from(it) == name).unwrap());
            let mut fail = |error| {
                let Event::Appended(sent, _) = take("Appended") else { unreachable!() };
                Event::Appended(sent, Err(error))
            };
            let data = Bytes::from_static(&[1; 4096]);
            let event = match step {
                "write" => Event::Request(Request::Write {
                    offset: page * 4096,
                    data: data.into(),
                    fua: false,
                    reply: reply(),
                }),
                "flush" => Event::Request(Request::Flush { reply: reply() }),
                "lost" => fail(ReplicationError::Lost {
                    failed: vec![PeerId::decode(1_u128.to_be_bytes())],
                }),
                "fenced" => fail(ReplicationError::Fenced { newest: Epoch(9) }),
                "5min" => {
                    for _ in 1..300 / TICK.as_secs() {
                        writer.step(Event::Tick);
                    }
                    tokio::time::sleep(Duration::from_secs(300)).await;
                    Event::Tick
                }
                name => take(name),
            };
            if matches!(event, Event::Request(_)) {
                writer.cx.note_requests();
            }
            writer.step(event);
            writer.pump();
            while let Ok(event) = timeout(Duration::from_secs(1), writer.cx.operations.next()).await
            {
                ready.extend(event);
            }
            output += &format!("{step}:");
            waiting.retain_mut(|(request, answer)| {
                let result = match answer.try_recv() {
                    Err(oneshot::error::TryRecvError::Empty) => return true,
                    Ok(Ok(())) => "done",
                    _ => "failed",
                };
                output += &format!(" {request} {result}");
                false
            });
            let names: Vec<&str> = ready.iter().map(Into::into).collect();
            output += &format!(" [{}]\n", names.join(" "));
        }
    });
    expected.assert_eq(&output);
}

#[test]
fn a_flush_waits_for_the_append_that_syncs() {
    check(
        "write LingerOver flush Appended Appended",
        expect![[r"
        write: write done [LingerOver]
        LingerOver: [Appended]
        flush: [Appended Appended]
        Appended: [Appended]
        Appended: flush done []
    "]],
    );
}

#[test]
fn after_the_loss_of_a_peer_a_flush_waits_until_the_log_has_moved() {
    check(
        "write flush lost LogMoved",
        expect![[r"
        write: write done [LingerOver]
        flush: [LingerOver Appended]
        lost: [LingerOver LogMoved]
        LogMoved: flush done [LingerOver CheckpointStored]
    "]],
    );
}

#[test]
fn a_fenced_writer_acknowledges_nothing() {
    check(
        "write flush fenced write",
        expect![[r"
        write: write done [LingerOver]
        flush: [LingerOver Appended]
        fenced: flush failed [LingerOver]
        write: write failed [LingerOver]
    "]],
    );
}

#[test]
fn an_idle_writer_takes_a_checkpoint_after_ten_minutes() {
    check(
        "write LingerOver Appended 5min 5min Sealed",
        expect![[r#"
        write: write done [LingerOver]
        LingerOver: [Appended]
        Appended: []
        5min: [FormatRaised Appended]
        5min: [FormatRaised Appended Sealed Appended]
        Sealed: [FormatRaised Appended Appended CheckpointStored]
    "#]],
    );
}
