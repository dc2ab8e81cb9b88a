//! Voters: promotion, replacement and removal. The leader: who cannot reach it, and who takes over.

use std::future::pending;

use futures::FutureExt;
use torus_dial::Dial;

use super::*;

fn voting(status: &GroupStatus) -> BTreeSet<NodeId> {
    let voters = status.members.iter().filter(|member| member.votes);
    voters.map(|member| member.node).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_voters_stays_odd() {
    let [first, second, third] = three().await;
    let (fourth, fifth) = (Daemon::start(4, &[&first]).await, Daemon::start(5, &[&first]).await);
    let all = [&first, &second, &third, &fourth, &fifth];
    let client = Client::new(all.map(|daemon| daemon.address.clone()));
    let admin = AdminClient::new(all.map(|daemon| daemon.address.clone()));
    wait_for_voters(&admin, 5).await;
    // The maximum is lowered: two voters become learners and stay so.
    client.execute(Command::SetVotersMax(3)).await.unwrap();
    wait_for_voters(&admin, 3).await;
    let status = admin.status().await.unwrap();
    assert_eq!(status.voters_max, 3);
    let learner = status.members.iter().find(|it| !it.votes).unwrap().node;
    let leader = status.leader().unwrap().node;

    let error = admin.promote(NodeId(9999), None).await.unwrap_err();
    assert!(matches!(error, AdminError::NoSuchMember(_)), "{error}");
    let error = admin.promote(learner, None).await.unwrap_err();
    assert!(matches!(error, AdminError::EvenVoters { voters: 4 }), "{error}");
    // It is already a voter, so the call succeeds without a change.
    admin.promote(leader, None).await.unwrap();
    // A learner can also replace the leader.
    admin.promote(learner, Some(leader)).await.unwrap();
    let status = admin.status().await.unwrap();
    assert!(voting(&status).contains(&learner) && !voting(&status).contains(&leader));
    assert_eq!(voters(&status), 3);
    // Repeating the call, as after a lost answer, changes nothing.
    admin.promote(learner, Some(leader)).await.unwrap();
    assert_eq!(voting(&admin.status().await.unwrap()), voting(&status));
    let other = *voting(&status).iter().find(|node| **node != learner).unwrap();
    let error = admin.promote(learner, Some(other)).await.unwrap_err();
    assert!(matches!(error, AdminError::EvenVoters { voters: 2 }), "{error}");
    client.execute(create("after")).await.unwrap();

    // The replicated state has the same voters.
    let group = match client.query(Query::Group).await.unwrap() {
        Answer::Group { group, .. } => group,
        other => panic!("{other:?}"),
    };
    let in_state = group.members.iter().filter(|place| place.votes).map(|place| place.node);
    assert_eq!(in_state.collect::<BTreeSet<_>>(), voting(&status));
    client.execute(Command::SetVotersMax(5)).await.unwrap();
    wait_for_voters(&admin, 5).await;
    for daemon in [first, second, third, fourth, fifth] {
        daemon.kill().await;
    }
}

/// Raft shows the new voters as soon as the last entry of a change is in its log. Until that entry is committed, the state
/// has the one before it, and an operator who stops a former voter may leave the group without a majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_the_voters_is_over_only_when_it_is_committed() {
    let daemon = Daemon::start(1, &[]).await;
    let admin = daemon.admin();
    admin.init(options()).await.unwrap();
    wait_for_voters(&admin, 1).await;
    for joint in [true, false] {
        daemon.member.core.replica.update(|machine| {
            let members = machine.state.group().members.clone();
            machine.set_members(members, joint);
        });
        assert_eq!(admin.status().await.unwrap().joint, joint);
    }
    daemon.kill().await;
}

/// Otherwise the loss of one more member could take changes with it that were answered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_have_the_log_while_another_is_replaced() {
    let [first, second, third] = three().await;
    let mut all = vec![Daemon::start(4, &[&first]).await, first, second, third];
    let addresses: Vec<_> = all.iter().map(|daemon| daemon.address.clone()).collect();
    let admin = AdminClient::new(addresses);
    let learner = all[0].node().await;
    let has_log = |status: &Result<GroupStatus, AdminError>| {
        status.as_ref().is_ok_and(|status| status.matched.get(&learner) > Some(&0))
    };
    wait_until("a learner with the log", async || admin.status().await, has_log).await;
    // Two voters die and are removed, one after the other. The learner takes the place of the
    // first.
    for left in [3, 2] {
        let leader = admin.status().await.unwrap().leader().unwrap().node;
        let mut dead = 1;
        while all[dead].node().await == leader {
            dead += 1;
        }
        let dead = all.remove(dead);
        let node = dead.node().await;
        dead.kill().await;
        admin.remove_member(node).await.unwrap();
        let status = admin.status().await.unwrap();
        assert_eq!((voters(&status), status.members.len()), (left, left), "{status:?}");
    }
    for daemon in all {
        daemon.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_cannot_reach_the_leader_are_served_through_the_others() {
    let daemons = three().await;
    let leader = daemons[0].client().leader().await;
    let cut = leader.clone();
    let dial = Dial::by(move |address| {
        let is_cut = address == cut;
        async move { if is_cut { pending().await } else { Dial::default().connect(&address).await } }
            .boxed()
    });
    let client = Client::over(dial, daemons.iter().map(|daemon| daemon.address.clone()));
    let begin = Instant::now();
    let session = open_session(&client, 5000).await;
    client.keep_alive(session).await.unwrap();
    // The members are asked to pass the calls on, so the leader is not waited for again.
    let (waited, begin) = (begin.elapsed(), Instant::now());
    client.keep_alive(session).await.unwrap();
    client.execute(create("v")).await.unwrap();
    assert!(begin.elapsed() < waited / 2, "{:?} after {waited:?}", begin.elapsed());
    // A watch may begin with the leader, and then goes on with another member.
    let seen = follow(Arc::new(client), None, vec![EventKind::Session].into());
    let mut listed = Box::pin(seen.filter_map(|item| async { item.ok() }));
    let listed = tokio::time::timeout(TIMEOUT, listed.next()).await.expect("a list").unwrap();
    assert!(format!("{listed:?}").contains(&format!("{session:?}")), "{listed:?}");
    assert_eq!(daemons[0].client().leader().await, leader);
    for daemon in daemons {
        daemon.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_with_the_identity_of_a_running_one_is_rejected() {
    let first = Daemon::start(1, &[]).await;
    // With a second voter, the group could not go on without it.
    let options = InitOptions { voters_max: Some(1), ..options() };
    first.admin().init(options).await.unwrap();
    let second = Daemon::start(2, &[&first]).await;
    let id = second.node().await;
    for number in [1, 2] {
        let copy = Daemon::start(number, &[]).await;
        let error = first.admin().invite(&copy.address).await.unwrap_err();
        assert!(matches!(error, AdminError::IdentityTaken { .. }), "{error}");
        copy.kill().await;
    }
    let members = first.admin().status().await.unwrap().members;
    let nodes: Vec<_> = members.iter().map(|member| member.node).collect();
    assert_eq!(nodes, [first.node().await, id]);
    // It may move to another host when the first one is gone.
    let (number, _, dir) = second.kill().await;
    drop(dir);
    let moved = Daemon::start(number, &[&first]).await;
    assert_ne!(moved.node().await, id);
    moved.kill().await;
    first.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_on_loopback_rejects_daemons_of_other_hosts() {
    let first = Daemon::start(1, &[]).await;
    let admin = first.admin();
    admin.init(options()).await.unwrap();
    let elsewhere = "10.0.0.2:40000";
    let applicant = Applicant {
        peer: fixtures::peer_id(2),
        address: elsewhere.to_owned(),
        level: crate::model::FeatureLevel::OWN,
    };
    let denied = admin.join(applicant).await.unwrap().unwrap_err();
    assert_eq!(denied, Denied::LoopbackMember(first.address.clone()));
    let error = admin.invite(elsewhere).await.unwrap_err().to_string();
    assert!(error.contains(&first.address) && error.contains("--peer-address"), "{error}");
    assert_eq!(admin.status().await.unwrap().members.len(), 1);
    first.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_does_not_disturb_the_group() {
    let [first, second, third] = three().await;
    let admin = first.admin();
    let leader = admin.status().await.unwrap().leader().unwrap().node;
    let gone = if third.node().await == leader { second.node().await } else { third.node().await };
    admin.remove_member(gone).await.unwrap();
    // The removed member keeps running.
    let before = admin.status().await.unwrap();
    for number in 0..100 {
        first.client().execute(create(&format!("v{number}"))).await.unwrap();
    }
    // Nothing changes within several election timeouts.
    let removed = if gone == third.node().await { &third } else { &second };
    let mut leadership = removed.member.core.node().unwrap().leadership();
    let campaigned = leadership.wait_for(|now| now.is_self);
    let campaigned = tokio::time::timeout(Duration::from_secs(4), campaigned).await;
    assert!(campaigned.is_err(), "a removed member became leader");
    let after = admin.status().await.unwrap();
    let leads = |status: &GroupStatus| (status.term, status.leader().map(|leader| leader.node));
    assert_eq!(leads(&after), leads(&before));
    let local = removed.client().with_deadline(Duration::from_secs(2)).stale();
    assert!(!volume_names(&local).await.contains("v99"), "it still receives the log");
    for daemon in [first, second, third] {
        daemon.kill().await;
    }
}
