//! `mailbox.Messages`, as a gateway calls it for external clients.

use qmesh::{CallError, Caller, Json, NodeRef, calls::ServiceError, prelude::*, server::Decision};
use qmesh_services::mailbox::{Limits, Message, Settings};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::{Scene, secs, text};

/// Calls a method through a gateway. Returns the reply, or the service's error.
async fn call(gateway: &Node, caller: &str, method: &str, arguments: Value) -> Result<Value, Value> {
    let (caller, arguments) =
        (Caller::outside(caller).unwrap(), serde_json::from_str::<Json>(&arguments.to_string()).unwrap());
    let value = |json: Json| serde_json::from_str(&json.to_string()).unwrap();
    match NodeRef::from(gateway).call_for(&caller, "mailbox.Messages", method, &arguments).await {
        Ok(reply) => Ok(value(reply)),
        Err(CallError::Service(ServiceError(error))) => Err(value(error)),
        Err(CallError::Failed(failure)) => panic!("{failure}"),
    }
}

async fn start_instance(scene: &Scene, name: &str) -> Node {
    scene.builder(name).serve(scene.service(name).gateways("node/ada").server()).start().await.unwrap()
}

fn job(mailbox: &str) -> Value {
    json!({ "mailbox": mailbox, "payload": { "text": "a job" } })
}

#[tokio::test(start_paused = true)]
async fn every_instance_accepts_calls_for_every_mailbox_while_instances_join_and_leave() {
    let scene = Scene::new();
    let (_post, gateway) = (start_instance(&scene, "post").await, scene.user("ada").await.node);
    let mut others = Vec::new();
    for round in 0..4 {
        match round {
            1 | 2 => others.push(start_instance(&scene, &format!("post-{round}")).await),
            3 => others.remove(0).shutdown().await,
            _ => {}
        }
        for mailbox in (0..40).map(|number| format!("worker/{number}")) {
            call(&gateway, "shop", "send", job(&mailbox)).await.unwrap();
            sleep(secs(1) / 20).await;
        }
    }
    for mailbox in (0..40).map(|number| format!("worker/{number}")) {
        let batch = call(&gateway, "worker", "fetch", json!({ "mailbox": mailbox, "max": 9 })).await.unwrap();
        assert_eq!(batch.as_array().unwrap().len(), 4);
        for message in batch.as_array().unwrap() {
            assert_eq!(message["sender"], "client/shop");
            call(&gateway, "worker", "ack", json!({ "lease": message["lease"] })).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_tells_a_client_the_limits_of_its_mailbox_but_not_those_of_its_node() {
    type SetLimit = fn(&mut Limits);
    let cases: [(SetLimit, &str); 4] = [
        (|limits| limits.mailboxes = 0, "the service is full (error id "),
        (|limits| limits.rows = 1, "the service is full (error id "),
        (|limits| limits.disk_reserve = u64::MAX, "the service is full (error id "),
        (|limits| limits.messages = 1, "the mailbox worker has 1 messages"),
    ];
    for (set, expected) in cases {
        let scene = Scene::new();
        let post = scene.instance("post", set).await;
        let _first_may_fit = call(&post, "shop", "send", job("worker")).await;
        let error = call(&post, "shop", "send", job("worker")).await.unwrap_err();
        let message = error["message"].as_str().unwrap();
        assert!(
            error["kind"] == "full" && message.contains(expected) && !message.contains("post"),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_lasts_only_while_its_caller_extends_it() {
    let scene = Scene::new();
    let (_post, gateway) = (start_instance(&scene, "post").await, scene.user("ada").await.node);
    call(&gateway, "shop", "send", job("worker")).await.unwrap();
    let fetch = json!({ "mailbox": "worker", "lease_ms": 3000, "wait_ms": 2000 });
    let fetch = async || call(&gateway, "worker", "fetch", fetch.clone()).await.unwrap();
    let lease = json!({ "lease": fetch().await[0]["lease"] });
    for _ in 0..5 {
        assert_eq!(fetch().await, json!([]));
        call(&gateway, "worker", "extend", lease.clone()).await.unwrap();
    }
    sleep(secs(4)).await;
    assert_eq!(call(&gateway, "worker", "ack", lease).await.unwrap_err()["kind"], "lease_lost");
    assert_eq!(fetch().await[0]["attempts"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_fetch_replies_before_its_deadline_and_does_not_delay_shutdown() {
    let scene = Scene::new();
    let (post, gateway) = (start_instance(&scene, "post").await, scene.user("ada").await.node);
    let fetch = || call(&gateway, "worker", "fetch", json!({ "mailbox": "worker", "wait_ms": 3_600_000 }));
    assert_eq!(fetch().await, Ok(json!([])));
    let started_at = Instant::now();
    let shut_down = async {
        sleep(secs(1)).await;
        post.shutdown().await;
    };
    assert_eq!(tokio::join!(fetch(), shut_down).0, Ok(json!([])));
    assert!(started_at.elapsed() < secs(5), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn only_trusted_gateways_act_for_clients_and_clients_do_not_inherit_their_rights() {
    let scene = Scene::new();
    let (post, ada, bob) =
        (start_instance(&scene, "post").await, scene.user("ada").await, scene.user("bob").await);
    let error = call(&bob.node, "shop", "send", job("ada")).await.unwrap_err();
    assert!(error["message"].as_str().unwrap().contains("--trust-gateway node/bob"), "{error}");
    ada.mail.configure("ada", Settings::default().sender("client/shop")).await.unwrap();
    for gateway in [&ada.node, &post] {
        call(gateway, "shop", "send", job("ada")).await.unwrap();
        assert_eq!(call(gateway, "eve", "send", job("ada")).await.unwrap_err()["kind"], "refused");
        let fetched = call(gateway, "shop", "fetch", json!({ "mailbox": "ada" })).await;
        assert_eq!(fetched.unwrap_err()["kind"], "refused");
    }
    assert_eq!(ada.peek("ada").await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_policy_of_the_mailbox_service_also_applies_to_the_messages_service() {
    let scene = Scene::new();
    let server = scene.service("post").server().authorize(|caller, service, _| {
        if (caller.name(), service) == ("eve", "mailbox.Mailbox") { Decision::Deny } else { Decision::Allow }
    });
    let post = scene.builder("post").serve(server).start().await.unwrap();
    call(&post, "shop", "send", job("bob")).await.unwrap();
    let error = call(&post, "eve", "send", job("bob")).await.unwrap_err();
    assert!(error["message"].as_str().unwrap().contains("client/eve may not call mailbox.Mailbox/send"));
}

#[tokio::test(start_paused = true)]
async fn a_fetch_returns_the_messages_that_fit_and_fails_an_oversized_one() {
    let scene = Scene::new();
    let (post, bob) = (start_instance(&scene, "post").await, scene.user("bob").await);
    for kib in [4096, 400, 400, 400, 2048] {
        bob.mail.send(Message::to("bob", "x".repeat(kib << 10))).await.unwrap();
    }
    for count in [2, 1, 1] {
        let batch = call(&post, "bob", "fetch", json!({ "mailbox": "bob", "max": 9 })).await.unwrap();
        let attempts = Vec::from_iter(batch.as_array().unwrap().iter().map(|one| one["attempts"].clone()));
        assert_eq!(attempts, vec![json!(1); count]);
        sleep(secs(1) / 10).await;
    }
    let large = bob.mail.fetch("bob", secs(5)).await.unwrap();
    assert_eq!((text(&large[0]).len(), large[0].attempts), (4 << 20, 2));
}
