//! One trace crosses an outbox, a reminder, a mailbox and a topic without an exporter. A message can start one.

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
async fn messages_start_traces_within_the_rate_and_a_failed_or_slow_consumer_is_retained() {
    let scene = Scene::new();
    let _post = scene.instance("post", |_| {}).await;
    let bob = scene.user("bob").await;
    let (ada, topics) = scene.topics("ada").await;
    let mail = Mailboxes::new(&ada);
    let mut deliveries = bob.mail.receive("bob").await.unwrap();

    mail.send(Message::to("bob", "")).await.unwrap();
    let delivery = deliveries.next().await.unwrap();
    let trace = delivery.trace_parent().trace_id().unwrap();
    let unix_ms = delivery.unix_ms;
    delivery.ack().await.unwrap();
    assert!(ada.trace(&trace).iter().any(|span| span.name == "send bob" && span.parent.is_none()));
    assert!(bob.node.trace(&trace).iter().any(|span| span.name == "process bob"));

    // A message that is already signed cannot carry a trace.
    let credentials = qmesh::NodeRef::from(&ada).credentials();
    let mut untraced = async || {
        mail.send(Message::to("bob", "").signed_by(&credentials, unix_ms)).await.unwrap();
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
    let late = retained.iter().filter(|info| info.service == "process bob" && info.trace != trace);
    let mut late: Vec<_> = late.map(|info| (&*info.status, &*info.detail)).collect();
    late.sort_unstable();
    assert_eq!(late, [("ok", ""), ("service_error", "no stock")]);

    let mut news = topics.subscribe("news").await.unwrap();
    let limit = Config::default().kept_traces_per_second;
    let mut traced = 0;
    for _ in 0..2 * limit {
        topics.publish("news", b"").await.unwrap();
        let Item::Message(message) = news.next().await.unwrap() else { panic!("expected a message") };
        traced += u32::from(!message.trace_parent().is_none());
    }
    assert!((1..=limit).contains(&traced), "{traced}");
}
