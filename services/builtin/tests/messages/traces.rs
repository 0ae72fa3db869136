//! A trace travels in the headers of messages. `tests/e2e/messages/test_languages.py` checks the exported spans.

use qmesh::{
    diagnostics::ControlClient,
    prelude::*,
    trace::{TraceParent, within},
};
use qmesh_services::{
    mailbox::{Mailboxes, Message},
    topics::{Item, Publication},
};

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::Scene;

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const OTHER: &str = "00-11111111111111111111111111111111-2222222222222222-01";

#[tokio::test(start_paused = true)]
async fn a_trace_propagates_through_a_signed_message_to_the_receivers_sends() {
    let scene = Scene::new();
    let (_post, ada, bob) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
    let parent = TraceParent::from(PARENT).tracestate(["a=1"]);
    within(parent, ada.mail.clone().signing().send(Message::to("bob", "first"))).await.unwrap();
    let first = bob.fetch_ready().await.remove(0);
    assert_eq!(first.signer().unwrap().name(), "ada");
    assert!(first.headers["tracestate"].ends_with(",a=1"));
    first.within(bob.send(&["second"])).await;
    first.ack().await.unwrap();
    assert_eq!(bob.fetch_ready().await[0].trace_parent().trace_id().as_deref(), Some(TRACE));
}

#[tokio::test]
async fn a_delivery_has_a_consumer_span_that_is_the_parent_of_its_settlement() {
    let scene = Scene::new();
    let bob = Node::builder("bob")
        .identity(scene.identity.clone())
        .listen("quic://127.0.0.1:0".parse::<Address>().unwrap());
    let bob = bob.serve(scene.service("bob").server()).start().await.unwrap();
    let mail = Mailboxes::new(&bob);
    within(PARENT, mail.send(Message::to("bob", "").id("7"))).await.unwrap();
    mail.receive("bob").await.unwrap().next().await.unwrap().reject("no").await.unwrap();
    let mut client = ControlClient::connect(&bob.addresses()[0], &scene.identity, "cli").await.unwrap();
    let spans = client.trace(TRACE).await.unwrap().remove("bob").unwrap().unwrap();
    let span = |name: &str| spans.iter().find(|span| span.name == name).unwrap();
    let (send, process, reject) = (span("send bob"), span("process bob"), span("reject bob"));
    assert_eq!([&send.kind, &process.kind, &reject.kind], ["producer", "consumer", "client"]);
    assert_eq!(reject.parent.as_ref(), Some(&process.span));
    assert_eq!(process.attributes["messaging.message.id"], "7");
    assert_eq!(process.attributes["error.type"], "service_error");
    assert_eq!(process.detail, "no");
}

#[tokio::test(start_paused = true)]
async fn no_trace_header_is_added_to_untraced_already_traced_signed_or_full_messages() {
    let scene = Scene::new();
    let (_post, ada, bob) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
    ada.send(&["no trace"]).await;
    let untraced = bob.peek("bob").await;
    assert!(untraced[0].headers.is_empty());
    let messages = [
        Message::to("bob", "").header("Traceparent", OTHER),
        Message::to("bob", "").signed_by(&qmesh::NodeRef::from(&ada.node).credentials(), untraced[0].unix_ms),
        Message::to("bob", "").header("a", "x".repeat((16 << 10) - 3)),
    ];
    for message in &messages {
        within(PARENT, ada.mail.send(message.clone())).await.unwrap();
    }
    let delivered = Vec::from_iter(bob.fetch_ready().await.iter().map(|delivery| delivery.message.clone()));
    assert_eq!(delivered[1..], messages);
}

#[tokio::test(start_paused = true)]
async fn a_publication_gets_a_trace_header_unless_it_has_one_or_is_at_the_size_limit() {
    let scene = Scene::new();
    let ((_ada, publisher), (_bob, subscriber)) = (scene.topics("ada").await, scene.topics("bob").await);
    let mut news = subscriber.subscribe("news").await.unwrap();
    publisher.publish("news", b"no trace").await.unwrap();
    within(PARENT, publisher.publish("news", b"")).await.unwrap();
    let own = Publication::new("news", "").header("traceparent", OTHER);
    within(PARENT, publisher.publish_with(&own)).await.unwrap();
    within(PARENT, publisher.publish("news", &vec![0; 1 << 20])).await.unwrap();
    for (trace, headers) in [(None, 0), (Some(TRACE), 2), (Some(&OTHER[3..35]), 1), (None, 0)] {
        let Item::Message(message) = news.next().await.unwrap() else { panic!("expected a message") };
        assert_eq!(message.trace_parent().trace_id().as_deref(), trace);
        assert_eq!(message.headers().count(), headers);
    }
}
