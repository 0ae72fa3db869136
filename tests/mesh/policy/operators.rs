//! Operators change the policy within their grants, without the root key.

use std::time::{Duration, SystemTime};

use qmesh::{
    Authority,
    identity::Role,
    policy::{Change, ChangeError, ChangeRequest, Drained, Operator, Policy, Right, RolloutAction},
    testing::Fault,
};
use qmesh_tests::{TestMesh, secs, work};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    fleet::{CALLER, Fleet, apply, canary, control, events},
    spreading::{DENY_ALL, ask, is_served},
};

fn operator_until(authority: &Authority, name: &str, right: Right, expires: SystemTime) -> Operator {
    let credentials = authority.issue(name, Role::Client).unwrap().credentials().unwrap();
    let grant = authority.grant(&credentials.peer_identity(), &[right], expires).unwrap();
    Operator::new(credentials, &grant.text().replace('\n', "\r\n")).unwrap()
}

fn operator(authority: &Authority, name: &str, right: Right) -> Operator {
    operator_until(authority, name, right, SystemTime::now() + Duration::from_hours(24))
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_right_permits_its_changes_which_name_their_author_and_outlast_the_grant() {
    let fleet = Fleet::start().await;
    let ca = fleet.mesh.authority();
    let start = Change::Start(Policy::parse(&canary("hold = \"1h\"")).unwrap());
    let changes = [Change::Drain(Drained::node("node-0")), start, apply("# A file.")];
    let rights = [
        Right::Rollout("tests.Other".into()),
        Right::Drain,
        Right::Rollout("tests.S*".into()),
        Right::Policy,
    ];
    let permitted = [[false; 3], [true, false, false], [false, true, false], [false, true, true]];
    for ((right, permitted), name) in
        rights.into_iter().zip(permitted).zip(["other", "on-call", "ci", "admin"])
    {
        let operator = operator(ca, name, right);
        for (change, is_permitted) in changes.iter().zip(permitted) {
            let result = fleet.submit(CALLER, &operator, change.clone()).await;
            assert!(
                if is_permitted { result.is_ok() } else { matches!(result, Err(ChangeError::NotGranted(_))) },
                "{name}: {result:?}"
            );
        }
        fleet.mesh.node(CALLER).revoke(&ca.revoke(name, Role::Client).unwrap()).unwrap();
        assert!(fleet.submit(CALLER, &operator, control(RolloutAction::Abort)).await.is_err());
    }
    // A node without state verifies them all, before and after the root has signed them.
    for _ in 0..2 {
        fleet.mesh.restart(1).await;
        sleep(secs(5)).await;
        let status = fleet.mesh.node(1).policy_status().await;
        let authors: Vec<_> = status.changes.iter().map(|it| &*it.by).collect();
        assert_eq!(
            (authors, status.in_force.len()),
            (vec!["client/admin", "client/ci", "client/on-call"], 4)
        );
        fleet.change(Change::Renew).await;
    }
    assert!(events(&fleet.mesh.node(0), "policy_changed")[0].contains("client/on-call drained node-0"));
}

#[tokio::test(start_paused = true)]
async fn a_node_refuses_what_exceeds_a_grant_whatever_the_client_checks() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").start().await.unwrap();
    let (ca, now) = (&mesh.authority, now_ms());
    let drain = &json!([{"drain": {"node": "a"}}]).to_string();
    let readmit = |service, through: u64| {
        json!([{"readmit": {"service": service, "version": "2", "through": through}}]).to_string()
    };
    let [ci, on_call] = [("ci", Right::Rollout("a.B".into())), ("on-call", Right::Drain)]
        .map(|(name, right)| operator(ca, name, right));
    let expired = operator_until(ca, "late", Right::Drain, SystemTime::now() - secs(10));
    let foreign = operator(&Authority::ephemeral("tests").unwrap(), "ci", Right::Drain);
    for (text, why) in [
        (ci.sign_change(now, drain), "lacks the right `drain`"),
        (ci.sign_change(now, &readmit("a.C", 0)), "lacks the right `rollout a.C`"),
        (ci.sign_change(now, &readmit("a.B", u64::MAX)), "a later one"),
        (ci.sign_change(now, drain).replace("rollout a.B", "drain"), "has not signed"),
        (ci.sign_change(now, drain).replace(ci.grant().text(), on_call.grant().text()), "another key"),
        (on_call.sign_change(now + 3_600_000, drain), "clocks"),
        (expired.sign_change(now, drain), "has expired"),
        (expired.sign_change(now - 60_000, drain), "has expired"),
        (foreign.sign_change(now, drain), "another authority"),
    ] {
        let answer = ask(&mesh, json!({"set_policy": {"policy": text, "texts": 0}})).await;
        assert!(answer["failed"].to_string().contains(why), "{why}: {answer}");
    }
    assert_eq!(node.policy_status().await.number, 0);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_after_the_revocation_is_taken_back_by_a_node_that_had_not_heard_of_it() {
    let fleet = Fleet::start().await;
    let (ca, to_now) = (fleet.mesh.authority(), i64::try_from(now_ms()).unwrap() - 1_700_000_000_000);
    let admin = operator(ca, "admin", Right::Policy);
    fleet.submit(CALLER, &admin, apply(DENY_ALL)).await.unwrap();
    fleet.mesh.inject(Fault::Isolate(0)).await;
    fleet.mesh.node(CALLER).revoke(&ca.revoke("admin", Role::Client).unwrap()).unwrap();
    // A revocation has the real time.
    fleet.mesh.inject(Fault::ClockJump(0, to_now + 3_600_000)).await;
    fleet.submit(0, &admin, apply("# Open.")).await.unwrap();
    fleet.mesh.mend().await;
    sleep(secs(10)).await;
    let status = fleet.mesh.node(0).policy_status().await;
    assert_eq!((&*status.source, status.in_force.len(), status.conflicts), (DENY_ALL, 4, vec![]));
}

#[tokio::test(start_paused = true)]
async fn the_policy_stays_bounded_and_an_ended_drain_stays_ended() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").start().await.unwrap();
    node.change_policy(&mesh.authority, &Change::Drain(Drained::node("pod-0"))).await.unwrap();
    let on_call = operator(&mesh.authority, "on-call", Right::Drain);
    for (pod, number) in (0..140).zip(now_ms() + 1..) {
        let texts = ask(&mesh, json!({"policy": {"texts": 0}})).await["policy"]["texts"].take();
        let text =
            on_call.sign_change(number, &json!([{"undrain": {"node": format!("pod-{pod}")}}]).to_string());
        assert_eq!(
            ask(&mesh, json!({"set_policy": {"policy": text, "texts": texts}})).await,
            json!({"accepted": true})
        );
    }
    let known = ask(&mesh, json!({"policy": {"texts": 0}})).await;
    assert_eq!(
        (known["policy"]["others"].as_array().unwrap().len(), node.policy_status().await.drained),
        (129, vec![])
    );
    node.shutdown().await;
}

/// Nodes may still store such a text of the root CA from 0.1.2.
#[tokio::test(start_paused = true)]
async fn a_text_without_entries_changes_drains_and_keeps_the_file_of_an_operator() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    for change in [apply("# First."), Change::Drain(Drained::node("a"))] {
        node.change_policy(&mesh.authority, &change).await.unwrap();
    }
    let admin = operator(&mesh.authority, "admin", Right::Policy);
    // If all this takes under 3 ms, the first of these has the number that the text below gets.
    for file in ["# Second.", DENY_ALL] {
        node.submit_change(ChangeRequest::new(&admin, &apply(file))).await.unwrap();
    }
    let known = ask(&mesh, json!({"policy": {"texts": 0}})).await["policy"].take();
    let newest = mesh.authority.read_policy(known["policy"].as_str().unwrap()).unwrap();
    let content = newest.content().replace("\"node\":\"a\"", "\"node\":\"b\"");
    let text = mesh.authority.sign_policy(newest.number() + 1, &content).unwrap();
    let answer: Value =
        ask(&mesh, json!({"set_policy": {"policy": text.text(), "texts": known["texts"]}})).await;
    let status = node.policy_status().await;
    assert_eq!((status.drained, status.conflicts), (vec![Drained::node("b")], vec![]), "{answer}");
    assert!(!is_served(&node).await);
    node.shutdown().await;
}
