//! One trace crosses an outbox, a reminder, a mailbox and a topic without an exporter. Consumers outside a trace get late spans.

use std::{future::ready, time::Duration};

use qmesh::{diagnostics::TraceFilter, prelude::*, testing::MemoryStore, trace::within};
use qmesh_services::{
    mailbox::{Mailboxes, Message},
    topics::Item,
};
use tokio::time::{sleep, timeout};

use crate::scene::{Scene, secs};

#[qmesh::service(name = "test.Order")]
trait Order {
    /// Has the order `next` set its reminder `ship`, and returns the trace id.
    async fn place(&mut self, cx: &Context) -> Option<String>;
    async fn remind(&mut self, cx: &Context, job: String);
    async fn trace(&self, cx: &Context) -> Option<String>;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct State;

impl Order for State {
    async fn place(&mut self, cx: &Context) -> Option<String> {
        cx.client::<OrderClient>().by_key("next").remind("ship").after_commit(cx);
        cx.trace_id()
    }

    async fn remind(&mut self, cx: &Context, job: String) {
        cx.remind(&job, Duration::ZERO);
    }

    async fn trace(&self, cx: &Context) -> Option<String> {
        cx.trace_id()
    }
}

impl State {
    async fn ship(&mut self, cx: &Context) {
        Mailboxes::new(cx).send(Message::to("bob", "")).await.unwrap();
        cx.remind("audit", Duration::ZERO);
    }
}

async fn orders(scene: &Scene) -> Node {
    let audit = |_: &mut State, _: &Context| ready(Err::<(), _>("the books are closed".to_owned()));
    let server = OrderServer::per_key(|_| State).durable(MemoryStore::new());
    let server = server.reminder("ship", State::ship).reminder("audit", audit);
    scene.builder("shop").serve(server).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_trace_crosses_an_outbox_a_reminder_a_mailbox_and_a_topic() {
    let scene = Scene::new();
    let (_post, shop) = (scene.instance("post", |_| {}).await, orders(&scene).await);
    let (bob, (_ada, topics)) = (scene.user("bob").await, scene.topics("ada").await);
    let mut news = topics.subscribe("news").await.unwrap();
    let order = bob.node.client::<OrderClient>().by_key("first");
    let trace = order.place().await.unwrap().unwrap();

    let delivery = bob.mail.receive("bob").await.unwrap().next().await.unwrap();
    assert!(!delivery.headers.contains_key("traceparent"), "it would decide the receiver's sampling");
    delivery.within(topics.publish("news", b"")).await.unwrap();
    let Item::Message(message) = news.next().await.unwrap() else { panic!("expected a message") };
    assert_eq!(within(message.trace_parent(), order.trace()).await.unwrap(), Some(trace.clone()));

    // Reminders follow the system's clock, which is not paused.
    let audited = async {
        loop {
            if let Some(audit) =
                shop.traces(&TraceFilter::default()).into_iter().find(|it| it.method == "audit")
            {
                return audit;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let audit = timeout(secs(60), audited).await.unwrap();
    let spans = shop.trace(&trace);
    let span = |name: &str| spans.iter().find(|span| span.name == name).unwrap();
    let (reminder, send) = (span("test.Order/ship"), span("send bob"));
    assert!(spans.iter().any(|span| Some(&span.span) == reminder.parent.as_ref()), "{spans:?}");
    assert_eq!(send.parent.as_ref(), Some(&reminder.span));

    // A reminder that a job has set starts its own trace.
    assert_ne!(audit.trace, trace);
    assert_eq!((&*audit.detail, audit.key.as_deref()), ("the books are closed", Some("next")));
}

#[tokio::test(start_paused = true)]
async fn a_failed_or_slow_consumer_is_retained_although_its_message_has_no_trace() {
    let scene = Scene::new();
    let (_post, ada, bob) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
    let mut deliveries = bob.mail.receive("bob").await.unwrap();
    let mut untraced = async || {
        ada.mail.send(Message::to("bob", "")).await.unwrap();
        let delivery = deliveries.next().await.unwrap();
        assert!(delivery.trace_parent().is_none());
        delivery
    };
    untraced().await.ack().await.unwrap();
    untraced().await.reject("no stock").await.unwrap();
    let slow = untraced().await;
    sleep(secs(1)).await;
    slow.ack().await.unwrap();
    let retained = bob.node.traces(&TraceFilter::default());
    let late = retained.iter().filter(|info| info.service == "process bob");
    let mut late: Vec<_> = late.map(|info| (&*info.status, &*info.detail)).collect();
    late.sort_unstable();
    assert_eq!(late, [("ok", ""), ("service_error", "no stock")]);
}
