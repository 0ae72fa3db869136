//! The built-in services, called by ordinary clients. The enum `Stock` lists these services.

use std::time::Duration;

use qmesh::{Authority, MemoryNetwork, prelude::*};
use qmesh_services::{
    Stock,
    clock::ClockClient,
    echo::{EchoClient, EchoError},
};
use serde_json::json;
use tokio::time::Instant;

struct Mesh {
    network: MemoryNetwork,
    authority: Authority,
}

impl Mesh {
    fn new() -> Self {
        Self { network: MemoryNetwork::new(3), authority: Authority::ephemeral("test").unwrap() }
    }

    fn node(&self, name: &str) -> qmesh::NodeBuilder {
        let identity = Identity::issued_by(&self.authority);
        let node = Node::builder(name).identity(identity).memory(&self.network);
        node.seed(Address::memory("lobby"))
    }

    /// Starts the node `lobby`, which serves all built-in services, and a node that calls them, named
    /// "guest".
    async fn start_server_and_caller(&self) -> (Node, Node) {
        let lobby = Stock::ALL.into_iter().fold(self.node("lobby"), |node, stock| stock.serve(node));
        (lobby.start().await.unwrap(), self.node("guest").start().await.unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn echo_returns_its_argument() {
    let mesh = Mesh::new();
    let (lobby, caller_node) = mesh.start_server_and_caller().await;
    for node in [&lobby, &caller_node] {
        assert_eq!(node.client::<EchoClient>().say("hello").await.unwrap(), "hello");
    }
}

#[tokio::test(start_paused = true)]
async fn echo_identifies_the_caller_by_its_certificate() {
    let mesh = Mesh::new();
    let (_lobby, caller_node) = mesh.start_server_and_caller().await;
    let introduction = caller_node.client::<EchoClient>().who_am_i().await.unwrap();
    assert_eq!((introduction.caller.as_str(), introduction.node.as_str()), ("guest", "lobby"));
    assert_eq!(introduction.caller_id, caller_node.id().to_string());
}

#[tokio::test(start_paused = true)]
async fn echo_fails_with_its_own_error_when_asked_to() {
    let mesh = Mesh::new();
    let (_lobby, caller_node) = mesh.start_server_and_caller().await;
    let error = caller_node.client::<EchoClient>().fail("a test").await.unwrap_err();
    assert_eq!(error, CallError::Service(EchoError::Asked("a test".into())));
    assert_eq!(error.to_string(), "failed, as asked: a test");
}

#[tokio::test(start_paused = true)]
async fn the_clock_returns_the_time_of_its_node() {
    let mesh = Mesh::new();
    let (_lobby, caller_node) = mesh.start_server_and_caller().await;
    let clock = caller_node.client::<ClockClient>();
    let first = clock.now().await.unwrap();
    assert_eq!(first.node, "lobby");
    assert!(clock.now().await.unwrap().unix_ms >= first.unix_ms);
}

#[tokio::test(start_paused = true)]
async fn the_clock_waits_for_the_requested_time() {
    let mesh = Mesh::new();
    let (_lobby, caller_node) = mesh.start_server_and_caller().await;
    let clock = caller_node.client::<ClockClient>();
    let before = clock.uptime_ms().await.unwrap();
    clock.wait(1500_u64).await.unwrap();
    let after = clock.uptime_ms().await.unwrap();
    assert!((1500..1700).contains(&(after - before)), "{before} {after}");
    let late = clock.wait(60_000_u64).timeout(Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(late.outcome(), Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn echo_repeats_and_counts_streams() {
    let mesh = Mesh::new();
    let (_lobby, caller_node) = mesh.start_server_and_caller().await;
    let echo = caller_node.client::<EchoClient>();
    let texts = || Receiver::of(["one", "two"].map(str::to_owned));
    assert_eq!(echo.repeat(texts()).await.unwrap().collect().await.unwrap(), ["one", "two"]);
    assert_eq!(echo.count(texts()).await.unwrap(), 2);
    let (sender, aborted) = qmesh::stream(1);
    sender.send("one".to_owned()).await.unwrap();
    drop(sender);
    let error = echo.count(aborted).await.unwrap_err();
    assert!(matches!(&error, CallError::Service(EchoError::Cut(1, _))), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_clock_ticks() {
    let mesh = Mesh::new();
    let (_lobby, caller_node) = mesh.start_server_and_caller().await;
    let clock = caller_node.client::<ClockClient>();
    let mut ticks = clock.ticks(100_u64, Some(5)).await.unwrap();
    let start = Instant::now();
    for _ in 0..5 {
        assert_eq!(ticks.recv().await.unwrap().unwrap().node, "lobby");
    }
    assert_eq!(ticks.recv().await, Ok(None));
    assert!((400..500).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_clock_ticks_until_its_node_drains() {
    let mesh = Mesh::new();
    let (lobby, caller_node) = mesh.start_server_and_caller().await;
    let clock = caller_node.client::<ClockClient>();
    let endless = clock.ticks(100_u64, None).await.unwrap();
    let counted = clock.ticks(100_u64, Some(30)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (endless, counted, ()) = tokio::join!(endless.collect(), counted.collect(), lobby.shutdown());
    assert!((10..13).contains(&endless.unwrap().len()), "the endless stream completes at the drain");
    assert_eq!(counted.unwrap().len(), 30, "the stream with a fixed count delivers all ticks");
}

#[tokio::test(start_paused = true)]
async fn built_in_services_can_be_called_by_name_with_json() {
    let mesh = Mesh::new();
    let (_lobby, caller_node) = mesh.start_server_and_caller().await;
    for (stock, method, arguments) in
        [(Stock::Echo, "say", json!({"text": "hello"})), (Stock::Clock, "uptime_ms", json!({}))]
    {
        let timeout = Duration::from_secs(5);
        caller_node.call_json(stock.name(), method, &arguments, timeout).await.unwrap();
    }
}

#[test]
fn an_unknown_service_name_lists_the_built_in_services() {
    assert_eq!("echo.Echo".parse(), Ok(Stock::Echo));
    let error = "echo.Ego".parse::<Stock>().unwrap_err().to_string();
    assert_eq!(
        error,
        "there is no built-in service `echo.Ego`; the built-in services are clock.Clock, echo.Echo"
    );
}

#[tokio::test(start_paused = true)]
async fn every_built_in_service_has_a_test_call() {
    let mesh = Mesh::new();
    let (lobby, caller_node) = mesh.start_server_and_caller().await;
    for stock in Stock::ALL {
        stock.call(&caller_node).await.unwrap();
    }
    lobby.shutdown().await;
    let result = tokio::time::timeout(Duration::from_secs(1), Stock::Echo.call(&caller_node)).await;
    assert!(!matches!(result, Ok(Ok(()))), "no node serves echo after the shutdown");
}
