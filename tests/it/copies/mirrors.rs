//! Two clusters keep the same volumes, and only one writes them.

use super::*;

/// Waits until a side has all that was written before: the next two points may have been taken earlier.
#[track_caller]
pub(super) fn catch_up(standby: &Cluster) {
    for _ in 0..3 {
        let before = json(standby, "mirror list")["mirrors"][0]["snapshot"].clone();
        wait_for(standby, "mirror list", |it| it["mirrors"][0]["snapshot"] != before);
    }
}

#[track_caller]
fn assert_standby(cluster: &mut Cluster) {
    let outcome = cluster.try_serve_all(&["db", KEY]).unwrap_err();
    assert!(outcome.stderr.contains("standby of a mirror"), "{outcome}");
}

fn copied(cluster: &Cluster) -> u64 {
    json(cluster, "backup status")["jobs"][0]["bytes"].as_u64().unwrap()
}

#[test]
fn an_encrypted_volume_moves_to_the_second_cluster_and_back_by_its_changes() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(6));
    let (mut here, mut there) = (nas.cluster(1), nas.cluster(1));
    json(&here, &format!("volume create db {SIZE} --encrypt {KEY}"));
    let server = here.serve_all(&["db", KEY]);
    let mut model = Model::write(&mut server.connect().unwrap(), random);
    json(&here, "mirror add db --to nas --every 1s");
    json(&there, "mirror follow db");
    // The standby has no key, and must still collect its garbage: these rounds write about 70 blocks.
    for _ in 0..6 {
        model.change(&mut server.connect().unwrap(), random, 2500);
        catch_up(&there);
    }
    there.wait_for_space(55);
    assert_standby(&mut there);
    refused(&there, "mirror promote db", "may still write");
    refused(&here, "mirror demote db", "in use");
    server.stop();

    let before = copied(&here) + copied(&there);
    for _ in 0..2 {
        json(&here, "mirror demote db");
        assert_standby(&mut here);
        refused(&here, "mirror promote db", "due to be promoted");
        json(&there, "mirror promote db");
        let server = there.serve_all(&["db", KEY]);
        model.check(&mut server.connect().unwrap());
        model.change(&mut server.connect().unwrap(), random, 30);
        server.stop();
        std::mem::swap(&mut here, &mut there);
    }
    catch_up(&there);
    let moved = copied(&here) + copied(&there) - before;
    assert!(moved < DATA / 4 && nas.bytes() < DATA / 4, "{moved}");
    for cluster in [&mut here, &mut there] {
        json(cluster, "mirror remove db");
        assert_eq!(cluster.snapshots("db"), [""; 0]);
        model.check_in(cluster, "db");
    }
    assert_eq!(nas.objects(), []);
}

#[test]
fn after_a_forced_promotion_volumes_agree_and_the_old_primary_stops_writing() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(7));
    let (mut here, mut there) = (nas.cluster(1), nas.cluster(1));
    let mut model = create_db(&mut here, random);
    here.create_volume("log", SIZE);
    let old = here.serve_all(&["db", "log"]);
    json(&here, "mirror add db log --every 1s");
    json(&there, "mirror follow db");
    const AT: u64 = 100 << 20;
    // Each number goes to the log first, until writes are refused.
    let mut clients = ["log", "db"].map(|name| old.connect_to(name).unwrap());
    let writer = std::thread::spawn(move || {
        (1_u64..10_000_000).find(|number| {
            clients.iter_mut().any(|it| it.write_through(AT, &number.to_le_bytes()).is_err())
        })
    });
    catch_up(&there);
    there.kill9_all();
    there.restart_all();
    there.wait_for_peers(1);
    catch_up(&there);
    nas.set_mounted(false);
    json(&there, "mirror promote db --force");
    let server = there.serve_all(&["db", "log"]);
    let number = |client: &mut NbdClient| {
        u64::from_le_bytes(client.read(AT, 8).unwrap().try_into().unwrap())
    };
    let [log, db] = ["log", "db"].map(|name| number(&mut server.connect_to(name).unwrap()));
    assert!(db > 0 && (db..=db + 1).contains(&log), "{log} {db}");
    model.change(&mut server.connect().unwrap(), random, 30);
    server.stop();

    nas.set_mounted(true);
    wait_for_text(&here, "status", "mirror-superseded");
    assert!(writer.join().unwrap() > Some(log));
    drop(old);
    assert_standby(&mut here);
    refused(&here, "mirror demote db", "--discard");
    let before = copied(&here);
    json(&here, "mirror demote db --discard");
    json(&there, "mirror demote db");
    json(&here, "mirror promote db");
    assert!(copied(&here) - before < DATA / 4);
    let server = here.serve("db");
    model.check(&mut server.connect().unwrap());
    assert_eq!(number(&mut server.connect().unwrap()), db);
}
