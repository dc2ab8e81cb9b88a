//! Default schedules, the time of day, and the list of volumes without a backup.

use torus_tests::{run, tool};

use super::*;

/// Each volume with its schedule of backups.
fn schedules(status: &Value) -> String {
    let targets = status["volumes"].as_array().unwrap().iter().filter(|it| it["store"].is_string());
    let texts = targets
        .filter_map(|it| Some(format!("{}={}", it["volume"].as_str()?, it["schedule"].as_str()?)));
    texts.collect::<Vec<_>>().join(" ")
}

#[test]
fn present_and_future_volumes_get_the_default_unless_they_have_their_own() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    let expect =
        |expected: &str| wait_for(&cluster, "backup status", |it| schedules(it) == expected);
    ["own", "plain", "scratch"].iter().for_each(|name| cluster.create_volume(name, "16MiB"));
    assert!(cluster.ctl_line("status").stdout.contains("No backup of: own, plain, scratch;"));
    json(&cluster, "volume set own --backups yearly:1");
    json(&cluster, "volume set scratch --backups off");
    json(&cluster, "backup default --backups 2s:2");
    json(&cluster, "backup default --label tier=gold --backups 2s:3");
    json(&cluster, "volume create gold 16MiB --label tier=gold");
    expect("gold=2s:3 own=yearly:1 plain=2s:2");
    wait_for(&cluster, "status", |it| {
        it["backups"]["without_backup"] == serde_json::json!(["scratch"])
    });

    // The default must not expire it.
    let first = json(&cluster, "backup list own")["backups"][0].clone();
    json(&cluster, "volume set gold --label tier=");
    json(&cluster, "volume set own scratch --backups default");
    json(&cluster, "volume set plain --backups daily:9");
    expect("gold=2s:2 own=2s:2 plain=daily:9 scratch=2s:2");
    let has_three = |it: &Value| it["backups"][2].is_object();
    let second = wait_for(&cluster, "backup list own", has_three)["backups"][1].clone();
    assert_eq!(
        wait_for(&cluster, "backup list own", |it| it["backups"][1] != second)["backups"][0],
        first
    );
    json(&cluster, "volume set plain --backups off");
    json(&cluster, "backup default --backups off");
    assert_eq!(schedules(&json(&cluster, "backup status")), "");
    json(&cluster, "backup wait");
    refused(&cluster, "backup store remove nas", "use the store");
    json(&cluster, "backup default --label tier=gold --backups off");
    json(&cluster, "backup store remove nas");
}

#[test]
fn a_daily_backup_is_made_at_its_local_time() {
    let (nas, cluster) =
        (Nas::new(), Cluster::start(&ClusterOptions { has_clocks: true, ..options(1) }));
    // 02:30 in Kathmandu is 20:45 in UTC.
    let set_time = |days: u64, minute: u64| {
        let now: u64 = run(&tool("date"), ["+%s"], BOUND).stdout.trim().parse().unwrap();
        for host in [Some(0), None] {
            cluster.set_clock(host, &format!("+{}", days * 86_400 + minute * 60 - now % 86_400));
        }
    };
    set_time(1, 21 * 60);
    json(&cluster, &nas.add());
    cluster.fill("db", 1, "x");
    assert_eq!(
        cluster
            .ctl_line("volume set db --backups daily:7 --at 02:30 --time-zone Asia/Nowhere")
            .code,
        2
    );
    json(&cluster, "volume set db --backups daily:7 --at 02:30 --time-zone Asia/Kathmandu");
    let changed = cluster.ctl_line("volume set db --backups daily:9").success();
    assert!(changed.stdout.contains("daily:9 at 02:30 Asia/Kathmandu"), "{changed}");
    wait_for(&cluster, "backup status", |it| {
        it["volumes"][0]["last"].is_string() && it["jobs"][0].is_null()
    });
    // A snapshot shows that the peer has looked at its schedules after midnight.
    set_time(2, 20 * 60 + 40);
    json(&cluster, "volume set db --snapshots daily:1");
    wait_for_text(&cluster, "snapshot list db", "auto-");
    set_time(2, 20 * 60 + 45);
    let list = wait_for(&cluster, "backup list", |it| it["backups"][1].is_object());
    assert!(
        list["backups"][1]["created"].as_str().unwrap()["YYYY-MM-DDT".len()..] >= *"20:44:59",
        "{list}"
    );
}
