//! What a cell of the table cannot say: exact shares, counts, codes and warnings.

use std::sync::Arc;

use qmesh::{Caller, Json, NodeRef, Reason, ServiceClient as _};
use qmesh_services::mailbox::{MailboxClient, Message};

use super::{
    probes::rule,
    scene::{SERVICE, Scene, Setting, Stop, TargetClient},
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
