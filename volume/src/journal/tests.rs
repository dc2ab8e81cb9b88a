//! Restarts a process in the middle of its writes, and checks what the next one replays.

use std::path::Path;

use expect_test::{Expect, expect};
use torus_blockstore::SimDisk;

use super::ring::SECOND_HEADER;
use super::*;
use crate::overlay::Page;

struct Host {
    disk: SimDisk,
    journal: Option<Journal>,
    writes: Overlay,
    reserved: u64,
}

impl Host {
    fn new() -> Self {
        let (disk, writes) = (SimDisk::new(1, 1 << 30), Overlay::default());
        Self { disk, journal: None, writes, reserved: 0 }
    }

    /// Kills the process that has the journal open, and starts the next one.
    fn restart(&mut self) -> io::Result<()> {
        self.disk = self.disk.after_kill();
        let (disk, path) = (self.disk.shared(), "/journal".into());
        let directory =
            JournalDirectory { disk, path, reserved: self.reserved, protect: |_| Ok(()) };
        let opened = Journal::open(&directory, VolumeId::new(1).unwrap(), WriterId(7))?;
        let journal = self.journal.insert(opened.unwrap());
        assert_eq!(journal.writer(), WriterId(7));
        self.writes = Overlay::default();
        journal.replay(&mut self.writes, 1000);
        Ok(())
    }

    fn journal(&mut self) -> &mut Journal {
        self.journal.as_mut().unwrap()
    }

    fn write(&mut self, page: u64, count: u32, fill: Option<u8>) {
        let data = fill.map(|fill| Bytes::from(vec![fill; (count * PAGE) as usize]));
        let number = self.writes.accepted();
        assert!(self.journal().push(number, page, count, data.as_ref()));
        match data {
            Some(data) => self.writes.write(page, data),
            None => self.writes.zero(page, count),
        }
    }

    /// All buffered writes are in the log, which ends with this record.
    fn append(&mut self, record: u32) {
        while !self.writes.is_empty() {
            self.writes.take_batch(100, None);
        }
        let operations = self.writes.accepted();
        self.journal().appended(record.into(), operations);
    }

    fn durable(&mut self, record: u32) {
        self.journal().release(record.into());
    }

    /// The buffered writes as PAGE=FILL, or PAGE=0 for a zeroed page.
    fn buffered(&self) -> String {
        let fill = |page| match self.writes.page(page)? {
            Page::Data(data) => Some(format!("{page}={}", data[0])),
            Page::Zero => Some(format!("{page}=0")),
        };
        (0..1100).filter_map(fill).collect::<Vec<_>>().join(" ")
    }
}

/// Runs a script of `write PAGE COUNT FILL`, `zero PAGE COUNT`, `log RECORD` (all writes are in the
/// log, which ends with this record), `durable RECORD`, `committed`, and `restart`, which prints what the next process has in its buffer.
#[track_caller]
fn check(script: &str, expected: Expect) {
    let mut host = Host::new();
    host.restart().unwrap();
    let mut output = String::new();
    for line in script.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let number = |index: usize| words[index].parse::<u32>().unwrap();
        match words[0] {
            "write" => host.write(number(1).into(), number(2), Some(number(3) as u8)),
            "zero" => host.write(number(1).into(), number(2), None),
            "log" => host.append(number(1)),
            "durable" => host.durable(number(1)),
            "committed" => host.journal().log_committed(),
            "restart" => {
                host.restart().unwrap();
                output += &format!("{}\n", host.buffered());
            }
            other => panic!("unknown step {other}"),
        }
    }
    expected.assert_eq(&output);
}

#[test]
fn the_next_process_gets_what_the_peers_lack() {
    check(
        "committed
        write 5 2 1
        write 6 1 2
        log 100
        write 8 1 3
        zero 5 1
        restart
        restart
        committed
        log 200
        write 9 1 4
        durable 200
        restart",
        expect![[r#"
            5=0 6=2 8=3
            5=0 6=2 8=3
            9=4
        "#]],
    );
}

#[test]
fn writes_are_kept_until_a_recovery_would_find_the_log() {
    check(
        "write 5 1 1
        log 100
        durable 100
        restart
        log 100
        durable 100
        committed
        durable 100
        restart",
        expect![[r#"
            5=1

        "#]],
    );
}

#[test]
fn writes_past_the_end_of_the_volume_are_left_out() {
    check(
        "write 998 4 1
        write 1000 1 2
        restart",
        expect![[r#"
            998=1 999=1
        "#]],
    );
}

#[test]
fn the_ring_grows_and_shrinks_with_its_content() {
    let mut host = Host::new();
    host.restart().unwrap();
    host.journal().log_committed();
    let mut fill = 0_u8;
    for round in 1..40 {
        for page in 0..round {
            fill = fill % 250 + 1;
            host.write(u64::from(page), 3, Some(fill));
        }
        let before = host.buffered();
        host.restart().unwrap();
        assert_eq!(host.buffered(), before, "round {round}");
        host.journal().log_committed();
        host.append(round);
        host.durable(round);
        assert_eq!(host.journal().ring.used(), 0);
    }
    host.write(1, 1, Some(1));
    host.append(1000);
    host.durable(1000);
    host.journal().tick();
    assert!(host.journal().ring.size > SMALLEST_RING, "it was used just now");
    host.journal().tick();
    assert_eq!(host.journal().ring.size, SMALLEST_RING);
    host.restart().unwrap();
    assert_eq!(host.buffered(), "");
}

#[test]
fn reserved_memory_is_kept_until_the_volume_is_closed() {
    let mut host = Host::new();
    host.restart().unwrap();
    host.write(1, 1, Some(b'a'));
    host.reserved = 1 << 20;
    host.restart().unwrap();
    assert_eq!((host.journal().ring.size, host.buffered()), (1 << 20, "1=97".to_owned()));
    host.append(1);
    host.journal().log_committed();
    host.durable(1);
    host.journal().tick();
    assert_eq!(host.journal().ring.size, 1 << 20);
    host.journal().close();
    assert_eq!(host.journal().ring.size, SMALLEST_RING);
}

#[test]
fn a_deleted_journal_is_written_anew() {
    let mut host = Host::new();
    host.restart().unwrap();
    host.write(1, 1, Some(1));
    // All that the user had, and only the file.
    for path in ["/journal", "/journal/1/writes"] {
        host.disk.shared().remove(Path::new(path)).unwrap();
        host.journal().release(0);
        host.write(2, 1, Some(2));
        host.restart().unwrap();
        assert_eq!(host.buffered(), "1=1 2=2", "{path}");
    }
    host.disk.shared().remove(Path::new("/journal")).unwrap();
    host.journal().release(0);
    host.journal().tick();
    host.restart().unwrap();
    assert_eq!(host.buffered(), "1=1 2=2", "an idle volume");
}

#[test]
fn while_the_journal_is_lost_writes_are_not_kept() {
    let mut host = Host::new();
    host.restart().unwrap();
    let disk = host.disk.shared();
    disk.remove(Path::new("/journal")).unwrap();
    // Another process looks for the volume.
    disk.create_dir(Path::new("/journal/1")).unwrap();
    let other = disk.lock_dir(Path::new("/journal/1")).unwrap();
    host.journal().release(0);
    assert!(!host.journal().push(0, 0, 1, None));
    drop(other);
    host.journal().release(0);
    assert!(host.journal().push(0, 0, 1, None));
}

#[test]
fn a_header_that_was_not_stored_completely_does_not_count() {
    let mut host = Host::new();
    host.restart().unwrap();
    host.write(1, 1, Some(1));
    host.write(2, 1, Some(2));
    let newest = host.journal().ring.count % 2 * SECOND_HEADER;
    let file = Path::new("/journal/1/writes");
    host.disk.corrupt(file, newest + 3);
    host.restart().unwrap();
    assert_eq!(host.buffered(), "1=1");
    host.disk.corrupt(file, SECOND_HEADER - newest + 3);
    let error = host.restart().unwrap_err().to_string();
    assert!(error.contains("/journal/1/writes is damaged"), "{error}");
}

#[test]
fn without_memory_writes_are_not_kept() {
    let mut host = Host::new();
    host.disk = SimDisk::new(1, SMALLEST_RING + 4096);
    host.restart().unwrap();
    let data = Bytes::from(vec![1; 1 << 20]);
    assert!(!host.journal().push(0, 0, 256, Some(&data)));
    assert!(host.journal().push(0, 0, 1, Some(&data.slice(..4096))), "a small one still is");
}
