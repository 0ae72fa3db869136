//! What operators see of mailboxes and topics, and what they may do there.

use std::{
    fmt::Debug,
    sync::{Arc, OnceLock},
};

use futures_util::future::try_join_all;
use qmesh::{
    Authority, Caller, Json, NodeBuilder, NodeRef, Rules,
    diagnostics::ControlClient,
    inspect::{Action, PAGE_ROWS, Request, Row, Tone, View},
    prelude::*,
};
use qmesh_services::{
    mailbox::{Mailboxes, Message, Settings},
    topics::Topics,
};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::scene::{Scene, User, secs};

const MAILBOXES: &str = "mailbox.Inspect";
const TOPICS: &str = "topics.Inspect";

/// A client that calls a service through a node.
struct Operator<'a>(&'a Caller, &'a Node, &'a str);

impl Operator<'_> {
    async fn call(&self, method: &str, arguments: Value) -> Result<Value, String> {
        let (node, arguments) =
            (NodeRef::from(self.1), serde_json::from_str::<Json>(&arguments.to_string()).unwrap());
        let reply =
            timeout(secs(4), Box::pin(node.call_for(self.0, self.2, method, &arguments))).await.unwrap();
        reply
            .map(|json| serde_json::from_str(&json.to_string()).unwrap())
            .map_err(|why| format!("{why} {why:?}"))
    }

    async fn act(&self, action: &Action) -> Result<Value, String> {
        let arguments = action.arguments.iter().map(|(name, json)| (name, json.parse::<Value>().unwrap()));
        self.call(&action.method, arguments.collect()).await
    }

    async fn inspect(&self, request: &Request) -> Result<View, String> {
        Ok(serde_json::from_value(self.call("inspect", json!({ "request": request })).await?).unwrap())
    }

    async fn open(&self, path: &[&str]) -> Result<View, String> {
        self.inspect(&Request::new(path)).await
    }

    /// Follows the link in a row's first cell.
    async fn follow(&self, row: &Row) -> View {
        self.inspect(&Request::new(row.cells[0].link.as_ref().unwrap())).await.unwrap()
    }

    /// Returns the rows of all pages of a view's first table.
    async fn rows(&self, path: &[&str], search: &str) -> Vec<Row> {
        let (mut request, mut rows) = (Request::new(path), Vec::new());
        search.clone_into(&mut request.search);
        loop {
            let table = self.inspect(&request).await.unwrap().tables.remove(0);
            assert!(table.rows.len() <= PAGE_ROWS);
            rows.extend(table.rows);
            let Some(next) = table.next else { return rows };
            request.after.insert(table.title, next);
        }
    }
}

/// Returns `client/ops` as a node knows it after a handshake, and then pauses the clock.
async fn certified_client() -> Caller {
    let (identity, seen) =
        (Identity::issued_by(&Authority::ephemeral("test").unwrap()), Arc::new(OnceLock::new()));
    let client = Arc::clone(&seen);
    let node = Node::builder("door")
        .identity(identity.clone())
        .listen("quic://127.0.0.1:0".parse::<Address>().unwrap());
    let node = node.serve(DoorServer::new(move || Keeper(Arc::clone(&client)))).start().await.unwrap();
    let mut control = ControlClient::connect(&node.addresses()[0], &identity, "ops").await.unwrap();
    control.call("test.Door", "knock", json!({}), secs(30)).await.unwrap().unwrap();
    control.close().await;
    node.shutdown().await;
    tokio::time::pause();
    seen.get().unwrap().clone()
}

#[qmesh::service(name = "test.Door")]
trait Door {
    async fn knock(&self, cx: &Context);
}

struct Keeper(Arc<OnceLock<Caller>>);

impl Door for Keeper {
    async fn knock(&self, cx: &Context) {
        self.0.get_or_init(|| cx.original_caller().clone());
    }
}

fn field<'a>(view: &'a View, label: &str) -> &'a str {
    &view.fields.iter().find(|(it, _)| it == label).unwrap().1.text
}

fn column(rows: &[Row], index: usize) -> Vec<&str> {
    rows.iter().map(|row| &*row.cells[index].text).collect()
}

fn warns(view: &View) -> bool {
    view.notes.iter().any(|note| note.tone == Tone::Warn)
}

#[track_caller]
fn assert_says<T: Debug>(result: Result<T, String>, part: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(part), "{error}");
}

/// With this preset, a paused node stays in the directory for longer than a view waits.
fn builder(scene: &Scene, name: &str) -> NodeBuilder {
    scene.builder(name).config(Config::lan())
}

fn denying(call: &str) -> Rules {
    Rules::new().allow(["*"], ["*"]).unwrap().deny(["client/ops"], [call]).unwrap()
}

/// Starts two instances, and returns first the one with the mailbox `bob`. `client/ops` may receive from it.
async fn dead_letters(scene: &Scene, count: usize) -> ([Node; 2], User) {
    let instance =
        async |name| builder(scene, name).serve(scene.service(name).server()).start().await.unwrap();
    let mut nodes = [instance("post").await, instance("ada").await];
    let node = builder(scene, "bob").start().await.unwrap();
    let bob = User { mail: Mailboxes::new(&node), node };
    sleep(secs(10)).await;
    bob.mail.configure("bob", Settings::default().receiver("client/ops")).await.unwrap();
    let message = |number| Message::to("bob", "é".repeat(300)).id(format!("{number:03}")).ttl(secs(1));
    let receipts = try_join_all((0..count).map(|number| bob.mail.send(message(number)))).await.unwrap();
    nodes.sort_by_key(|node| node.name() != receipts[0].node);
    sleep(secs(3)).await;
    (nodes, bob)
}

#[tokio::test]
async fn all_mailboxes_are_listed_beyond_those_of_a_report() {
    let (ops, scene) = (certified_client().await, Scene::new());
    let ([_owner, other], bob) = dead_letters(&scene, 2).await;
    let names = Vec::from_iter((0..2100).map(|number| format!("ops/{number:04}")));
    for names in names.chunks(100) {
        try_join_all(names.iter().map(|name| bob.mail.send(Message::to(name, "")))).await.unwrap();
    }
    assert!(bob.mail.overview().await.unwrap().iter().any(|report| report.unlisted > 0));
    let operator = Operator(&ops, &other, MAILBOXES);
    assert_eq!(field(&operator.open(&["ops/unused"]).await.unwrap(), "allowed senders"), "every member");
    let view = operator.open(&[]).await.unwrap();
    assert_eq!(view.notes[0].text, "2101 mailboxes on 2 nodes", "opening a mailbox does not create it");
    assert_eq!([field(&view, "messages"), field(&view, "dead letters")], ["2100", "2"]);
    assert_eq!(column(&view.tables[1].rows, 0)[0], "bob");
    assert_eq!(column(&operator.rows(&[], "OPS/1").await, 0), names[1000..2000]);
    assert_eq!(column(&operator.rows(&[], "ops/2").await, 0), names[2000..]);
}

#[tokio::test]
async fn dead_letters_on_another_instance_are_paged_retried_and_purged() {
    let (ops, scene) = (certified_client().await, Scene::new());
    let ([owner, other], bob) = dead_letters(&scene, 500).await;
    let (operator, before) = (Operator(&ops, &other, MAILBOXES), bob.peek("bob.dead").await);
    let rows = operator.rows(&["bob"], "").await;
    assert_eq!((rows.len(), column(&rows, 0)), (500, before.iter().map(|it| &*it.id).collect()));
    assert_eq!([column(&rows, 1)[0], column(&rows, 3)[0]], ["its time to live expired", "node/bob"]);
    assert_eq!(rows[0].cells[5].text, "é".repeat(200) + "…");
    assert_eq!(operator.follow(&rows[499]).await.blocks.pop().unwrap().text, "é".repeat(300));
    assert_eq!(bob.peek("bob.dead").await, before, "reading changes nothing");

    let view = operator.open(&["bob"]).await.unwrap();
    assert_eq!(field(&view, "node"), owner.name());
    assert!(view.fields.iter().all(|(label, _)| label != "topics"), "a receiver sees no settings");
    assert_eq!(operator.act(&rows[0].actions[0]).await.unwrap(), "Requeued 1 dead letter.");
    // They expire again.
    sleep(secs(3)).await;
    assert_eq!(operator.act(&view.actions[0]).await.unwrap(), "Requeued 500 dead letters.");
    sleep(secs(3)).await;
    bob.send(&["live"]).await;
    assert_eq!(operator.act(&view.actions[1]).await.unwrap(), "Deleted 500 dead letters.");
    assert_eq!((bob.peek("bob").await.len(), operator.follow(&rows[0]).await.blocks.len()), (1, 0));

    scene.network.pause(owner.name());
    let (all, one) = tokio::join!(biased; operator.open(&[]), operator.open(&["bob"]));
    assert!(warns(&all.unwrap()) && warns(&one.unwrap()));
    sleep(secs(60)).await;
    assert_eq!(operator.call("findings", json!({})).await.unwrap()[0]["kind"], "mailboxes_away");
}

#[tokio::test]
async fn a_mailbox_applies_its_access_list_and_the_rules_of_both_instances_to_the_operator() {
    let (ops, scene) = (certified_client().await, Scene::new());
    let ([owner, other], bob) = dead_letters(&scene, 1).await;
    let (operator, external) = (Operator(&ops, &other, MAILBOXES), Caller::outside("bob").unwrap());
    let calls = [
        ("mailbox.Mailbox/peek", "inspect", json!({ "request": { "path": ["bob"] } })),
        ("mailbox.Mailbox/retry", "retry", json!({ "mailbox": "bob", "id": null })),
        ("mailbox.Mailbox/purge", "purge", json!({ "mailbox": "bob" })),
    ];
    for (rule, method, arguments) in &calls {
        for node in [&owner, &other] {
            node.authorize_by(denying(rule));
            assert_says(operator.call(method, arguments.clone()).await, rule);
            node.authorize_by(denying("mailbox.Mailbox/overview"));
        }
        assert_says(
            Operator(&ops, &bob.node, MAILBOXES).call(method, arguments.clone()).await,
            "cannot verify",
        );
        assert_says(
            Operator(&external, &owner, MAILBOXES).call(method, arguments.clone()).await,
            "may not call",
        );
    }
    assert_says(operator.open(&[]).await, "mailbox.Mailbox/overview");
    assert_says(operator.call("findings", json!({})).await, "mailbox.Mailbox/overview");
    assert_says(operator.open(&["bob", "7"]).await, "no view");
    bob.mail.configure("bob", Settings::default().receiver("node/*")).await.unwrap();
    for (_, method, arguments) in calls {
        assert_says(operator.call(method, arguments).await, "client/ops may not read");
    }
    assert_eq!(bob.peek("bob.dead").await.len(), 1);
}

#[tokio::test]
async fn a_view_of_a_filter_keeps_recent_messages_until_nobody_asks() {
    let (ops, scene) = (certified_client().await, Scene::new());
    let (near, far) = (Topics::new(), Topics::new());
    let ada = builder(&scene, "ada").serve(near.server()).start().await.unwrap();
    let _bob = builder(&scene, "bob").serve(far.server()).start().await.unwrap();
    sleep(secs(10)).await;
    let (operator, path) = (Operator(&ops, &ada, TOPICS), ["messages", "t.*"]);
    assert_eq!(column(&operator.rows(&path, "").await, 4), ["Subscribed to t.*"]);
    let mut topics = Vec::from_iter((0..500).map(|number| format!("t.{number:03}")));
    for topics in topics.chunks(50) {
        for topic in topics {
            far.publish(topic, b"\xff\0").await.unwrap();
        }
        sleep(secs(1) / 10).await;
        assert_eq!(operator.open(&path).await.unwrap().tables[0].rows[0].cells[4].text, "base64: /wA=");
    }
    assert_eq!(column(&operator.rows(&[], "t.0").await, 0), topics[..100]);
    topics.reverse();
    assert_eq!(column(&operator.rows(&path, "").await, 1), topics[..300]);
    for _ in 0..101 {
        let reply = operator.call("publish", json!({ "topic": "t.a", "payload": "", "retain": false })).await;
        assert_eq!(reply.unwrap(), "Published to 1 subscriber on 1 node.");
    }
    assert!(column(&operator.rows(&path, "").await, 4).contains(&"Missed 1 message."));
    assert_eq!(column(&operator.open(&[]).await.unwrap().tables[1].rows, 1), ["client/ops"]);
    sleep(secs(15)).await;
    scene.network.pause("bob");
    let view = operator.open(&[]).await.unwrap();
    assert!(warns(&view) && field(&view, "subscribers") == "0", "{view:?}");
}

#[tokio::test]
async fn topics_apply_the_rules_of_their_methods_to_the_operator() {
    let (ops, scene) = (certified_client().await, Scene::new());
    let (ada, _) = scene.topics("ada").await;
    let (bob, external) = (scene.user("bob").await, Caller::outside("eve").unwrap());
    sleep(secs(10)).await;
    let operator = Operator(&ops, &bob.node, TOPICS);
    assert_says(operator.open(&["messages", "a.."]).await, "a..");
    for (rule, method, arguments) in [
        ("topics.Topics/overview", "inspect", json!({ "request": {} })),
        ("topics.Topics/poll", "inspect", json!({ "request": { "path": ["messages", ">"] } })),
        ("topics.Topics/publish", "publish", json!({ "topic": "a", "payload": "", "retain": true })),
    ] {
        operator.call(method, arguments.clone()).await.unwrap();
        assert_says(
            Operator(&external, &bob.node, TOPICS).call(method, arguments.clone()).await,
            "may not call",
        );
        ada.authorize_by(denying(rule));
        assert_says(operator.call(method, arguments).await, rule);
    }
}
