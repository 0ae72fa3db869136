//! Read and send permissions, and message signatures.

use qmesh::{Authority, Identity, ServiceClient as _};
use qmesh_services::mailbox::{MailboxClient, MailboxError, Message, Settings};
use serde_json::json;
use tokio::time::sleep;

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, secs};

fn is_refused<T>(result: Result<T, MailboxError>) -> bool {
    matches!(result, Err(MailboxError::Refused(_)))
}

#[tokio::test(start_paused = true)]
async fn only_the_owner_and_allowed_callers_can_read_and_send() {
    let scene = Scene::new();
    let (_post, ada, eve) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("eve").await);
    eve.mail.send(Message::to("ada/jobs", "one")).await.unwrap();
    assert!(
        is_refused(eve.mail.receive("ada/jobs").await) && is_refused(eve.mail.peek("ada/jobs.dead", 1).await)
    );
    assert!(
        is_refused(eve.mail.purge("ada/jobs").await) && is_refused(eve.mail.retry("ada/jobs", None).await)
    );

    ada.mail
        .configure("ada/jobs", Settings::default().receiver("node/e*").sender("client/shop"))
        .await
        .unwrap();
    assert!(is_refused(eve.mail.configure("ada/jobs", Settings::default()).await));
    assert!(is_refused(eve.mail.send(Message::to("ada/jobs", "two")).await));
    let mut deliveries = eve.mail.receive("ada/jobs").await.unwrap();
    deliveries.next().await.unwrap().ack().await.unwrap();

    ada.mail.configure("ada/jobs", Settings::default()).await.unwrap();
    ada.mail.send(Message::to("ada/jobs", "secret")).await.unwrap();
    assert!(
        is_refused(deliveries.next().await),
        "a waiting receiver must be rejected once it loses permission"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_cannot_send_under_another_name_or_pose_as_an_instance() {
    let scene = Scene::new();
    let (_post, eve) = (scene.instance("post", |_| {}).await, scene.user("eve").await);
    let client = eve.node.client::<MailboxClient>();
    // `acting` names the caller on whose behalf a call is made. Only instances may pass it.
    let acting = serde_json::from_value(json!({"caller": "node/ada", "may_receive": true})).unwrap();
    assert!(is_refused(client.send(Message::to("bob", "forged"), Some(acting)).await.map_err(Into::into)));
    eve.mail.send(Message::to("eve", "")).await.unwrap();
    // `meet` exchanges member lists between instances. This list claims that `eve` is a member.
    let list = json!({"members": {"eve": {"version": 1, "standing": "serving"}}, "is_clear": true});
    assert!(client.meet(serde_json::from_value(list).unwrap()).await.is_err());
    assert_eq!(client.report().await.unwrap().members.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_unlisted_instance_gets_no_mailboxes_and_cannot_forget_members() {
    let scene = Scene::new();
    let _post = scene
        .builder("post")
        .serve(scene.service("post").instances("node/post").server())
        .start()
        .await
        .unwrap();
    let ada = scene.user("ada").await;
    for number in 0..10 {
        ada.mail.send(Message::to(format!("bob/{number}"), "secret")).await.unwrap();
    }
    let eve = scene.instance("eve", |_| {}).await;
    sleep(secs(10)).await;
    let client = eve.client::<MailboxClient>().at("post");
    assert_eq!(client.report().await.unwrap().mailboxes.len(), 10);
    let acting = serde_json::from_value(json!({"caller": "node/ada", "may_receive": true})).unwrap();
    assert!(is_refused(client.send(Message::to("bob", "forged"), Some(acting)).await.map_err(Into::into)));
    assert!(is_refused(client.forget("north").await.map_err(Into::into)));
}

#[tokio::test(start_paused = true)]
async fn a_signature_survives_storage_and_covers_the_whole_envelope() {
    let scene = Scene::new();
    let (post, ada, bob) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
    let message =
        Message::to("bob", "pay 7").key("k").header("a", "b").content_type("text/plain").ttl(secs(999));
    ada.mail.clone().signing().send(message).await.unwrap();
    post.shutdown().await;
    let _post = scene.instance("post", |_| {}).await;
    sleep(secs(3)).await;
    let delivery = bob.fetch_ready().await.remove(0);
    assert_eq!(delivery.signer().unwrap().id(), ada.node.id());

    let (genuine, credentials) = ((*delivery).clone(), scene.identity.credentials("bob").unwrap());
    let changes: [fn(&mut qmesh_services::mailbox::Envelope); 10] = [
        |envelope| envelope.sender = "node/eve".to_owned(),
        |envelope| envelope.unix_ms += 1,
        |envelope| envelope.message.recipient.push('x'),
        |envelope| envelope.message.id.push('x'),
        |envelope| envelope.message.payload = "pay 8".into(),
        |envelope| envelope.message.key = None,
        |envelope| envelope.message.content_type = None,
        |envelope| envelope.message.headers.clear(),
        |envelope| envelope.message.ttl_ms = None,
        |envelope| envelope.message.delay_ms = Some(0),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut changed = genuine.clone();
        change(&mut changed);
        assert!(changed.verify(&credentials).is_err(), "change {number}");
    }
    let stranger = Identity::issued_by(&Authority::ephemeral("test").unwrap()).credentials("bob").unwrap();
    assert!(genuine.verify(&stranger).is_err(), "a signature from another CA must be rejected");

    delivery.ack().await.unwrap();
    ada.mail.send(genuine.message.id("altered")).await.unwrap();
    assert!(bob.fetch_ready().await.is_empty(), "an invalid signature must not be delivered");
    sleep(secs(1)).await;
    assert!(
        bob.peek("bob.dead").await[0].dead.as_ref().unwrap().detail.contains("do not match its signature")
    );
}
