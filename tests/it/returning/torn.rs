//! Both hosts lose their power, and only the first returns. Its copy of the log ends with an unreadable record.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use serde_json::json;
use torus_tests::{NbdServer, PAGE, wait_until};

use super::{BOUND, TwoHosts};
use crate::api::{done, login};
use crate::monitoring::http_port;
use crate::refused::{FAILURE, assert_refused};
use crate::states::wait_for_state;

const SECTOR: usize = 512;
/// The intent log follows the slots.
const SLOTS_BYTES: u64 = 256 << 20;
const DATA: &str = "block/data-current.blk";

impl TwoHosts {
    /// The first page of the volume is full of `a`, and flushed.
    fn with_a_flushed_page() -> (Self, NbdServer) {
        let mut hosts = Self::start();
        hosts.cluster.wait_for_store_format(0);
        let server = hosts.cluster.serve("disk");
        flush_page(&server, b'a');
        (hosts, server)
    }

    fn cut_power(&mut self, mut server: NbdServer) {
        server.kill9();
        self.cluster.kill9_all();
        self.cluster.use_other_host();
    }

    /// The record with the page that is full of this letter, and its offset in the first host's data file.
    fn record_of(&self, letter: u8) -> (Vec<u8>, u64) {
        let data = self.read_data(0, 8 << 20);
        let page = data.chunks(SECTOR).position(|it| it == [letter; SECTOR]).unwrap() * SECTOR;
        (data[page - SECTOR..page + PAGE].to_vec(), (page - SECTOR) as u64)
    }

    fn read_data(&self, offset: u64, limit: u64) -> Vec<u8> {
        let mut file = File::open(self.cluster.data_dir(0).join(DATA)).unwrap();
        file.seek(SeekFrom::Start(offset)).unwrap();
        let mut bytes = Vec::new();
        file.take(limit).read_to_end(&mut bytes).unwrap();
        bytes
    }

    fn overwrite(&self, offset: u64, bytes: &[u8]) {
        let file = File::options().write(true).open(self.cluster.data_dir(0).join(DATA)).unwrap();
        file.write_all_at(bytes, offset).unwrap();
    }

    /// The last flushed write becomes zeros, as if it had never been made. The volume then waits for the second host.
    fn with_rot() -> Self {
        let (mut hosts, server) = Self::with_a_flushed_page();
        flush_page(&server, b'b');
        let cut = hosts.cluster.ctl_line("volume cut-log disk");
        assert_refused(&cut, FAILURE, "no cut of its log would help");
        hosts.cut_power(server);
        hosts.overwrite(hosts.record_of(b'b').1, &[0; SECTOR + PAGE]);
        hosts.cluster.restart(0);
        let advice = wait_until("status names the way out", BOUND, || {
            let status = hosts.cluster.ctl_line("status");
            let line = status.stdout.lines().find(|it| it.contains("torusctl volume cut-log disk"));
            line.map(str::to_owned).ok_or(status)
        });
        assert!(advice.contains(&hosts.cluster.address(1)), "{advice}");
        let volume = wait_for_state(&hosts.cluster, "disk", "unavailable");
        assert_eq!(volume["waits_for"], json!(["127.0.0.1"]));
        hosts
    }

    #[track_caller]
    fn assert_opens_with(&mut self, letter: u8) {
        let server = self.cluster.serve("disk");
        assert_eq!(server.connect().unwrap().read(0, 4096).unwrap(), [letter; PAGE]);
        server.stop();
    }
}

fn flush_page(server: &NbdServer, letter: u8) {
    server.connect().unwrap().write_through(0, &[letter; PAGE]).unwrap();
}

#[test]
fn a_torn_write_keeps_no_volume_shut() {
    let (mut hosts, server) = TwoHosts::with_a_flushed_page();
    // In this order, a write-back in between does no harm.
    let intent_log = hosts.read_data(SLOTS_BYTES, u64::MAX);
    let tables = ["block/seal-current.blk", "block/map-current.blk"]
        .map(|name| hosts.cluster.data_dir(0).join(name))
        .map(|path| (fs::read(&path).unwrap(), path));
    flush_page(&server, b'b');
    hosts.cut_power(server);
    // The store as it would be if only the first sectors of that write had reached the disk.
    let (record, offset) = hosts.record_of(b'b');
    tables.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    hosts.overwrite(SLOTS_BYTES, &intent_log);
    hosts.overwrite(offset, &[0; SECTOR + PAGE]);
    hosts.overwrite(offset, &record[..4 * SECTOR]);

    hosts.cluster.restart(0);
    wait_for_state(&hosts.cluster, "disk", "degraded");
    hosts.assert_opens_with(b'a');
    assert!(hosts.cluster.info("disk")["loss"].is_null());
}

#[test]
fn a_rotten_end_waits_for_the_other_host() {
    let mut hosts = TwoHosts::with_rot();
    let refused = hosts.cluster.ctl_within(BOUND, &["snapshot", "create", "disk@now"]);
    assert!(refused.code != 0 && refused.stderr.contains("volume cut-log disk"), "{refused}");
    hosts.cluster.restart(1);
    hosts.assert_opens_with(b'b');
    hosts.cluster.wait_until_healthy(BOUND);
}

#[test]
fn a_rotten_end_can_be_cut_without_giving_up_the_other_host() {
    let mut hosts = TwoHosts::with_rot();
    let (port, root) =
        (http_port(&mut hosts.cluster, 0), login(&hosts.cluster, "boss", "--role admin"));
    assert_eq!(done(port, &root, "POST /volumes/disk/cut-log")["changed"], true);
    assert_eq!(hosts.cluster.ctl_json(&["volume", "cut-log", "disk"])["changed"], false);
    hosts.assert_opens_with(b'a');
    hosts.cluster.restart(1);
    hosts.cluster.wait_for_peers(3);
    wait_for_state(&hosts.cluster, "disk", "damaged");
    assert_eq!(hosts.cluster.info("disk")["loss"]["last_writes"], true);
    hosts.cluster.ctl_line("volume acknowledge-loss disk").success();
    hosts.cluster.wait_until_healthy(BOUND);
    hosts.assert_opens_with(b'a');
}
