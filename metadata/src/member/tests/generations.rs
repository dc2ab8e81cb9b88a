//! New groups that continue with an old state, and members of different versions.

use super::*;
use crate::machine::backup::Backup;
use crate::member::OfflineMember;
use crate::model::FeatureLevel;
use crate::rpc::admin::Denied;

async fn bytes_of(daemon: &Daemon) -> Vec<u8> {
    daemon.admin().backup().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_any_member_starts_a_new_group_of_the_cluster() {
    let [first, second, third] = three().await;
    first.client().execute(create("v")).await.unwrap();
    let session = open_session(&first.client(), 60_000).await;
    let cluster = first.admin().status().await.unwrap().cluster;
    let bytes = bytes_of(&third).await;
    let states = [bytes_of(&first).await, bytes_of(&second).await, bytes.clone()];
    let states = states.map(|bytes| Backup::decode(&bytes).unwrap());
    let names = |backup: &Backup| format!("{:?}", backup.state().answer(&Query::Volumes));
    assert!(states.iter().all(|backup| names(backup) == names(&states[0])));
    let from = states[2].state().revision();

    // A daemon that belongs to a cluster rejects it.
    let refused = second.admin().restore(bytes.clone()).await.unwrap_err();
    assert!(matches!(refused, AdminError::AlreadyMember { .. }), "{refused}");
    let empty = Daemon::start(7, &[]).await;
    let mut damaged = bytes.clone();
    damaged[40] ^= 1;
    let refused = empty.admin().restore(damaged).await.unwrap_err();
    assert!(matches!(refused, AdminError::UnusableBackup { .. }), "{refused}");
    let restored = empty.admin().restore(bytes).await.unwrap();
    assert_eq!((restored.cluster, restored.generation), (cluster, 2));

    let client = empty.client();
    assert_eq!(volume_names(&client).await, ["v".to_owned()].into());
    let refused = client.keep_alive(session).await.unwrap_err();
    assert!(matches!(refused, Error::Refused(Refusal::NoSuchSession)), "{refused}");
    let old = client.watch(Some(from), Vec::new().into()).next().await;
    assert!(matches!(old, Some(Err(Error::Compacted { .. }))), "{old:?}");
    // The former group is not affected.
    first.client().execute(create("w")).await.unwrap();
    assert_eq!(volume_names(&client).await, ["v".to_owned()].into());

    let next = Daemon::start(8, &[&empty]).await;
    next.node().await;
    assert_eq!(volume_names(&next.client()).await, ["v".to_owned()].into());
    for daemon in [first, second, third, empty, next] {
        daemon.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_a_former_generation_fails() {
    let [first, second, third] = three().await;
    first.client().execute(create("v")).await.unwrap();
    let (number, address, dir) = first.kill().await;
    let (other, at, old) = second.kill().await;
    third.kill().await;
    let survivor = OfflineMember::read(&dir.path().join("raft")).await.unwrap();
    assert_eq!(survivor.address(), Some(&*address));
    assert_eq!(survivor.members().count(), 3);
    let fresh = TempDir::new().unwrap();
    let peer = fixtures::peer_id(number);
    let created = survivor.found(&fresh.path().join("raft"), &address, peer).await.unwrap();
    assert_eq!(created.generation, 2);
    let first_member = Daemon::start_on(number, &address, fresh, Vec::new()).await;
    assert_eq!(first_member.node().await, created.node);
    first_member.client().execute(create("w")).await.unwrap();

    let old_member = Daemon::start_on(other, &at, old, Vec::new()).await;
    let mut state = old_member.member.state();
    let failed = state.wait_for(|state| matches!(state, MemberState::Failed(_)));
    let failed = tokio::time::timeout(TIMEOUT, failed).await.expect("it fails").unwrap().clone();
    let MemberState::Failed(why) = failed else { panic!("{failed:?}") };
    let why = why.to_string();
    assert!(
        why.contains("from generation 1") && why.contains(&format!("--join {address}")),
        "{why}"
    );
    assert_eq!(first_member.admin().status().await.unwrap().members.len(), 1);
    old_member.kill().await;
    first_member.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_feature_level_follows_the_oldest_member_and_does_not_fall() {
    let at = |level| Tuning { level: FeatureLevel(level), ..tuning() };
    let first = Daemon::start_as(1, &[], at(2)).await;
    first.admin().init(options()).await.unwrap();
    wait_for_level(&first, 2).await;
    first.client().execute(Command::ForgetLostVolumes).await.unwrap();
    // A daemon with a lower level cannot join.
    let (peer, address) = (fixtures::peer_id(9), "127.0.0.1:1".to_owned());
    let old = Applicant { peer, address, level: FeatureLevel(1) };
    let refused = first.admin().join(old).await.unwrap().unwrap_err();
    assert!(matches!(refused, Denied::Level { .. }), "{refused:?}");
    // Nor can it be invited: the caller gets the reason, and the daemon waits for another cluster.
    let invited = Daemon::start_as(8, &[], at(1)).await;
    let refused = first.admin().invite(&invited.address).await.unwrap_err();
    assert!(matches!(refused, AdminError::Level { .. }), "{refused}");
    let mut state = invited.member.state();
    let waits = state.wait_for(|state| matches!(state, MemberState::WaitingForInit));
    tokio::time::timeout(TIMEOUT, waits).await.expect("it waits").unwrap();
    invited.admin().init(options()).await.unwrap();
    invited.kill().await;
    first.kill().await;

    // A cluster with a member of an older version stays at its level.
    let old = Daemon::start_as(1, &[], at(1)).await;
    old.admin().init(options()).await.unwrap();
    let new = Daemon::start_as(2, &[&old], at(2)).await;
    new.node().await;
    let refused = new.client().execute(Command::ForgetLostVolumes).await.unwrap_err();
    assert!(refused.to_string().contains("requires feature level 2"), "{refused}");
    assert_eq!(old.admin().status().await.unwrap().level, FeatureLevel(1));
    // After an upgrade of that member, the level rises automatically.
    let (number, address, dir) = old.kill().await;
    let renewed = Daemon::start_with(number, &address, dir, Vec::new(), at(2)).await;
    wait_for_level(&renewed, 2).await;
    renewed.kill().await;
    new.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_that_raises_the_level_sets_the_floor() {
    let old = Daemon::start_as(1, &[], Tuning { level: FeatureLevel(9), ..tuning() }).await;
    old.admin().init(options()).await.unwrap();
    wait_for_level(&old, 9).await;
    old.client().execute(create("v")).await.unwrap();
    let (number, address, dir) = old.kill().await;
    let new = Daemon::start_on(number, &address, dir, Vec::new()).await;
    let floor = async || new.member.core.replica.read().state.has_floor();
    wait_until("the floor", floor, |has_floor| *has_floor).await;
    new.kill().await;
}

async fn wait_for_level(daemon: &Daemon, level: u32) {
    let is = |status: &Result<GroupStatus, AdminError>| {
        status.as_ref().is_ok_and(|status| status.level == FeatureLevel(level))
    };
    let admin = daemon.admin();
    wait_until(&format!("level {level}"), async || admin.status().await, is).await;
}
