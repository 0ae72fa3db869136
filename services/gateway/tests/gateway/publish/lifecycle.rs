//! Publishing rules, peers that share a name, and the lifecycle of a published service.

use std::{future::pending, sync::Arc, time::Duration};

use qmesh::{NodeRef, Outcome, Reason, Rules, directory::NodeState, server::ServeError};
use qmesh_gateway::{
    Callers, Gateway,
    qtalk::publish::{PeerMethod, PublishError, Publisher},
};
use qmesh_qtalk::{Codec, Config, Handlers, Peer, PeerConfig, Session};
use serde_json::{Value, json};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::harness::{Harness, Listeners, endpoints, publish};
use crate::fixture::{STEP_TIMEOUT, eventually, with_cart};

#[qmesh::service(name = "peer.Who")]
pub(super) trait Who {
    async fn name(&self) -> String;
    async fn hold(&self) -> String;
}

/// Handlers for `peer.Who`. The method `name` returns the `name` given here. The method `hold` adds a permit
/// to `held`, and never returns.
fn who_handlers(name: &'static str, held: &Arc<Semaphore>) -> Handlers {
    let held = Arc::clone(held);
    Handlers::new().function("name", move |_, _: Value| async move { Ok(name) }).function(
        "hold",
        move |_, _: Value| {
            held.add_permits(1);
            pending::<Result<(), _>>()
        },
    )
}

fn gateway_that_allows_publishing(names: &str) -> Gateway {
    let rules = Rules::new().allow(["client/tools"], ["*"]).unwrap();
    // `without_proof` admits clients that have no credentials, here as `client/tools`.
    let gateway = Gateway::new(Callers::new().without_proof("tools").unwrap()).authorize_by(rules);
    if names.is_empty() { gateway } else { gateway.allow_publishing("client/tools", names).unwrap() }
}

#[tokio::test]
async fn two_peers_at_one_node_share_the_calls_and_the_service_ends_with_the_last() {
    let (harness, held) = (Harness::start().await, Arc::new(Semaphore::new(0)));
    let ada =
        harness.published(Codec::Json, who_handlers("ada", &held), "peer.Who", json!(["name", "hold"])).await;
    let bob =
        harness.published(Codec::Cbor, who_handlers("bob", &held), "peer.Who", json!(["hold", "name"])).await;
    let who: WhoClient = harness.mesh.back.client();
    for name in ["ada", "bob", "ada", "bob"] {
        assert_eq!(who.name().await.unwrap(), name);
    }
    let holding = harness.mesh.back.spawn(who.hold().timeout(2 * STEP_TIMEOUT));
    timeout(STEP_TIMEOUT, held.acquire()).await.unwrap().unwrap().forget();
    for _ in 0..3 {
        assert_eq!(who.name().await.unwrap(), "bob", "the idle peer must get the call");
    }

    ada.session().close();
    let lost = timeout(STEP_TIMEOUT, holding).await.unwrap().unwrap().unwrap_err();
    assert_eq!((lost.outcome(), lost.reason()), (Outcome::Unknown, Reason::ConnectionLost));
    assert_eq!(who.name().await.unwrap(), "bob");

    bob.session().close();
    eventually("the service is gone", async || endpoints(&harness.mesh.back, "peer.Who") == 0).await;
    assert_eq!(who.name().fail_fast().await.unwrap_err().outcome(), Outcome::NotSent);
    assert!(!harness.mesh.front.tree().iter().any(|actor| actor.path.contains("peer.Who")));
}

#[tokio::test]
async fn a_peer_restarts_with_other_methods_and_old_clients_reach_it() {
    let (harness, held) = (Harness::start().await, Arc::new(Semaphore::new(0)));
    let old = harness.published(Codec::Json, who_handlers("old", &held), "peer.Who", json!(["name"])).await;
    let who: WhoClient = harness.mesh.back.client();
    assert_eq!(who.name().await.unwrap(), "old");

    let new = harness.listeners.dial(Codec::Json, who_handlers("new", &held)).await;
    let methods = || json!([{"name": "also", "selector": "name"}, "name"]);
    assert!(publish(&new, "peer.Who", methods()).await.unwrap_err().contains("with other methods"));
    old.session().close();
    // The client is idle during the restart, so it keeps its channel to the old service.
    eventually("the name is free", async || publish(&new, "peer.Who", methods()).await.is_ok()).await;
    assert_eq!(
        new.call::<String>("peer.Who.Also", &[0; 0]).await.unwrap(),
        "new",
        "the gateway must serve the new method"
    );
    assert_eq!(who.name().await.unwrap(), "new");
}

#[tokio::test]
async fn a_pending_describe_finds_a_peer_published_at_the_same_node() {
    let harness = Harness::start().await;
    let peer = harness.listeners.dial(Codec::Json, Handlers::new()).await;
    let (described, published) = tokio::join!(
        Box::pin(harness.mesh.front.describe("peer.Who")),
        publish(&peer, "peer.Who", json!(["name"]))
    );
    published.unwrap();
    assert_eq!(described.unwrap().methods[0].name, "name");
}

#[tokio::test]
async fn a_peer_publishes_only_the_names_of_its_rule() {
    let harness = Harness::with(gateway_that_allows_publishing("peer.*"), with_cart).await;
    let peer = harness.listeners.dial(Codec::Json, Handlers::new()).await;
    let refused = publish(&peer, "shop.Cart", json!(["add_item"])).await.unwrap_err();
    assert!(refused.contains("client/tools may not publish \"shop.Cart\""), "{refused}");
    assert_eq!(endpoints(&harness.mesh.front, "shop.Cart"), 1);
    publish(&peer, "peer.Who", json!(["name"])).await.unwrap();

    for (rule, expected_text) in [("", "may not publish"), ("*", "already serves a service")] {
        let listeners = Listeners::open(gateway_that_allows_publishing(rule), &harness.mesh.back).await;
        let peer = listeners.dial(Codec::Json, Handlers::new()).await;
        let refused = publish(&peer, "shop.Cart", json!(["add_item"])).await.unwrap_err();
        assert!(refused.contains(expected_text), "{refused}");
    }
    assert!(!harness.mesh.back.describe("shop.Cart").await.unwrap().docs.contains("qtalk"));
}

#[tokio::test]
async fn an_invalid_publish_request_gets_a_specific_error() {
    let harness = Harness::start().await;
    let peer = harness.published(Codec::Cbor, Handlers::new(), "peer.Who", json!(["name"])).await;
    let many: Vec<_> = (0..257).map(|number| format!("m{number}")).collect();
    for (name, methods, expected_text) in [
        ("peer.Who", json!(["name"]), "publishes peer.Who already"),
        ("a b", json!(["name"]), "is not a valid service name"),
        ("a.B", json!("name"), "takes a name and a list of methods"),
        ("a.B", json!([]), "at least one method"),
        ("a.B", json!(["a(b: u8)"]), "is not a valid method or parameter name"),
        ("a.B", json!(["AddItem", "add_item"]), "two methods named"),
        ("a.B", json!([{"name": "a", "parameters": []}]), "unknown field `parameters`"),
        ("a.B", json!([{"name": "a", "stream": "down"}]), "`download`"),
        ("a.B", json!([{"name": "a", "selector": "x".repeat(257)}]), "more than 256 bytes"),
        ("a.B", json!(many), "at most 256"),
        ("a.B", json!(["x".repeat(70_000)]), "more than 65536 bytes"),
    ] {
        let refused = publish(&peer, name, methods).await.unwrap_err();
        assert!(refused.contains(expected_text) && refused.len() < 400, "{expected_text}: {refused}");
    }
    assert_eq!(harness.mesh.front.services().len(), 1);
}

#[tokio::test]
async fn services_per_session_and_per_caller_are_limited() {
    let harness = Harness::start().await;
    let (mut peers, name) = (Vec::new(), |number: usize| format!("{number:084}"));
    // Each of these names takes 100 bytes of the node's directory record.
    for (numbers, expected_text) in [(0..8, "at most 8 services"), (8..10, "limit on published services")] {
        let peer = harness.listeners.dial(Codec::Json, Handlers::new()).await;
        for number in numbers {
            publish(&peer, &name(number), json!(["a"])).await.unwrap();
        }
        assert!(publish(&peer, &name(99), json!(["a"])).await.unwrap_err().contains(expected_text));
        peers.push(peer);
    }
    eventually("the other node sees all ten services", async || harness.mesh.back.services().len() == 10)
        .await;
}

#[tokio::test]
async fn a_caller_cannot_exhaust_the_memory_for_method_tables() {
    let harness = Harness::start().await;
    let methods =
        |version: usize| Value::from_iter((0..256).map(|number| format!("m{version:03}{number:060}")));
    let try_version = async |version| {
        let peer = harness.listeners.dial(Codec::Json, Handlers::new()).await;
        let published = publish(&peer, "peer.Large", methods(version)).await;
        peer.session().close();
        eventually("the service leaves the directory", async || {
            endpoints(&harness.mesh.front, "peer.Large") == 0
        })
        .await;
        published
    };
    for version in 0..4 {
        try_version(version).await.unwrap();
    }
    assert!(try_version(4).await.unwrap_err().contains("too many different services"));
    try_version(0).await.unwrap();
}

#[tokio::test]
async fn a_peer_published_through_the_api_is_withdrawn_when_its_publication_is_dropped() {
    let (harness, held) = (Harness::start().await, Arc::new(Semaphore::new(0)));
    let (ours, theirs) = tokio::io::duplex(4096);
    let peer = |io, handlers| Peer::new(Session::new(io, Config::default()), PeerConfig::default(), handlers);
    let (ours, theirs) = (peer(ours, Handlers::new()), peer(theirs, who_handlers("ada", &held)));
    let (node, publisher) = (&harness.mesh.back, Publisher::new(&harness.mesh.back));
    let publish = async || publisher.publish("peer.Who", [PeerMethod::new("name")], ours.clone()).await;

    let publication = publish().await.unwrap();
    assert_eq!(harness.mesh.front.client::<WhoClient>().name().await.unwrap(), "ada");
    let second = Publisher::new(node).publish("peer.Who", [PeerMethod::new("name")], ours.clone()).await;
    assert_eq!(second.unwrap_err(), ServeError::NameTaken("peer.Who".to_owned()).into());
    drop(publication);
    eventually("the peer is withdrawn", async || endpoints(node, "peer.Who") == 0).await;

    let publication = publish().await.unwrap();
    theirs.session().close();
    timeout(STEP_TIMEOUT, publication.ended()).await.unwrap();
    assert_eq!(endpoints(node, "peer.Who"), 0);
    assert_eq!(publish().await.unwrap_err(), PublishError::SessionEnded);
}

#[tokio::test]
async fn a_node_that_drains_waits_for_the_calls_at_its_peers() {
    let (harness, begun) = (Harness::start().await, Arc::new(Semaphore::new(0)));
    let (signal, front) = (Arc::clone(&begun), NodeRef::from(&harness.mesh.front));
    let handlers = Handlers::new().function("hold", move |_, _: Value| {
        signal.add_permits(1);
        let front = front.clone();
        async move {
            while front
                .directory()
                .snapshot()
                .node(front.id())
                .is_some_and(|record| record.state == NodeState::Ready)
            {
                sleep(Duration::from_millis(20)).await;
            }
            Ok("done")
        }
    });
    let _peer = harness.published(Codec::Json, handlers, "peer.Who", json!(["hold"])).await;
    let holding = harness.mesh.back.spawn(harness.mesh.back.client::<WhoClient>().hold());
    timeout(STEP_TIMEOUT, begun.acquire()).await.unwrap().unwrap().forget();
    harness.mesh.front.shutdown().await;
    assert_eq!(holding.await.unwrap().unwrap(), "done");
}
