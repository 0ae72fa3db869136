//! What a cell of the table cannot say: exact shares, counts, codes and warnings.

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use qmesh::{
    Caller, Json, NodeRef, Reason, ServiceClient as _,
    policy::{COUNTED_KEY, VERSION_KEY},
};
use qmesh_services::mailbox::{MailboxClient, MailboxError, Message};
use serde_json::json;

use super::{
    probes::rule,
    scene::{DURABLE, OutboxClient, SERVICE, Scene, Setting, Stop, TargetClient},
    ways::Way,
};

async fn start(way: &str) -> Scene {
    Box::pin(Scene::start(Way::named(way))).await
}

#[tokio::test]
async fn one_way_sends_give_a_light_instance_its_share() {
    let (weights, split) = ("weights = { a = 20, b = 19, c = 1 }", "split = { 1 = 39, 2 = 1 }");
    for (way, keys) in [("One-way", weights), ("One-way, local", weights), ("One-way, local", split)] {
        let scene = start(way).await;
        scene.set(keys).await;
        for _ in 0..2000 {
            scene.drive(Setting::None).await.unwrap();
        }
        scene.until(|script| script.seen.len() == 2000).await.unwrap();
        let light = scene.script.lock().seen.iter().filter(|seen| seen.node == "c").count();
        println!("{way}, {keys}: {light} of 2000");
        // 50, within five standard deviations.
        assert!((15..=85).contains(&light));
    }
}

#[tokio::test]
async fn a_channel_that_try_send_has_only_opened_learns_of_a_denial() {
    let scene = start("try_send").await;
    let client = scene.caller().client::<TargetClient>().at("a");
    client.note().try_send().unwrap_err();
    // Waits for the channel, and sends nothing.
    client.remote().await.unwrap();
    scene.set(&rule(&scene, "deny", "")).await;
    scene.set(&rule(&scene, "deny", "# The update arrives during this change.")).await;
    assert_eq!(client.note().try_send().unwrap_err().reason(), Reason::Refused);
}

#[tokio::test]
async fn a_limited_nats_request_gets_429() {
    let scene = start("NATS request").await;
    scene.set(&rule(&scene, "limit", "per_instance = \"1/h\"")).await;
    let setting = Setting::Key("ada".into());
    scene.drive(setting.clone()).await.unwrap();
    let limited = scene.drive(setting).await;
    assert!(matches!(&limited, Err(Stop::Failed(why)) if why.contains("Error-Code: 429")), "{limited:?}");
}

#[tokio::test]
async fn each_message_of_a_batch_takes_one_token() {
    let scene = start("Batch of messages").await;
    for method in ["send", "send*"] {
        scene
            .apply(&format!("[[limit]]\ncalls = \"mailbox.Mailbox/{method}\"\nper_instance = \"3/h\""))
            .await;
        let messages = (0..5).map(|_| Message::to("ada", "hello")).collect();
        let results = scene.caller().client::<MailboxClient>().send_many(Arc::new(messages)).await.unwrap();
        assert_eq!(
            results.iter().map(Result::is_ok).collect::<Vec<_>>(),
            [true, true, true, false, false],
            "{method}"
        );
    }
}

#[tokio::test]
async fn the_check_says_what_defaults_mean_for_tunnels_and_streams() {
    let warnings = start("Tunnel").await.check("timeout = \"1s\"\nretries = 2").await.unwrap();
    assert_eq!(warnings.matches("not to the requests inside").count(), 2, "{warnings}");
    let warnings = start("Stream").await.check("retries = 1\nmethod.follow.retries = 2").await.unwrap();
    assert_eq!(warnings.matches("not retried").count(), 1, "{warnings}");
}

#[tokio::test]
async fn a_call_for_a_client_has_the_timeout_of_the_policy() {
    let scene = start("Raw").await;
    scene.set("timeout = \"100s\"").await;
    let (caller, arguments) = (Caller::outside("ada").unwrap(), serde_json::from_str::<Json>("{}").unwrap());
    NodeRef::from(scene.caller()).call_for(&caller, SERVICE, "run", &arguments).await.unwrap();
    assert!(scene.script.lock().seen[0].remaining.unwrap().as_secs() > 50);
}

const ONE_SEND: &str = "[[limit]]\ncalls = \"mailbox.Mailbox/send\"\nper_instance = \"1/h\"";

#[tokio::test]
async fn a_forwarded_message_takes_one_token_of_its_sender() {
    let scene = start("mailbox.Messages").await;
    scene.apply(ONE_SEND).await;
    let message = json!({ "mailbox": "ada", "payload": { "text": "hello" } });
    for node in &scene.nodes[..2] {
        let client = node.dynamic("mailbox.Messages");
        client.call("send", &message).await.unwrap();
        client.call("send", &message).await.unwrap_err();
    }
    scene.drive(Setting::None).await.unwrap();
    scene.drive(Setting::None).await.unwrap_err();
    // Only an instance can mark a call as counted.
    let send = scene.nodes[1].client::<MailboxClient>().send(Message::to("ada", "hello"), None);
    let limited = send.metadata(COUNTED_KEY, "true").await.unwrap_err();
    assert!(limited.to_string().contains("rate limit"), "{limited}");
}

#[tokio::test]
async fn a_limited_batch_from_another_node_says_how_long_to_wait() {
    let scene = start("Batch of messages").await;
    scene.apply(ONE_SEND).await;
    let messages = (0..2).map(|_| Message::to("ada", "hello")).collect();
    let results = scene.nodes[1].client::<MailboxClient>().send_many(Arc::new(messages)).await.unwrap();
    assert!(
        matches!(&results[1], Err(MailboxError::Failed(it)) if it.retry_after().is_some()),
        "{results:?}"
    );
}

#[tokio::test]
async fn the_injected_delays_of_pinned_calls_overlap() {
    let scene = start("Pinned").await;
    scene.set(&rule(&scene, "fault", "percent = 100\nfor = \"1h\"\ndelay = \"500ms\"")).await;
    // In sequence, the delays would take 15 s.
    try_join_all((0..30).map(|_| scene.pinned.run().timeout(Duration::from_secs(10)))).await.unwrap();
}

#[tokio::test]
async fn the_timeout_of_a_delivery_grows_until_it_suffices() {
    let scene = start("Outbox").await;
    scene.set(&rule(&scene, "fault", "percent = 100\nfor = \"1h\"\ndelay = \"300ms\"")).await;
    let outbox = scene.caller().client::<OutboxClient>().by_key("ada");
    outbox.defer(Setting::Timeout(Duration::from_millis(100))).await.unwrap();
    scene.until(|script| !script.seen.is_empty()).await.unwrap();
}

#[tokio::test]
async fn try_send_reaches_a_testers_version_that_has_no_share() {
    let scene = start("try_send").await;
    scene.set("split = { 1 = 1, 2 = 0 }\ntesters = \"node/*\"").await;
    assert_eq!(scene.call(Setting::Version("2".into())).await.unwrap().node, "c");
}

#[tokio::test]
async fn a_fault_does_not_make_a_service_refuse_the_version_header() {
    let scene = start("Typed").await;
    scene.apply("[[fault]]\ncalls = \"t.*/*\"\npercent = 100\nfor = \"1h\"\ndelay = \"1ms\"").await;
    scene.caller().client_named::<TargetClient>(DURABLE).run().metadata(VERSION_KEY, "2").await.unwrap();
}
