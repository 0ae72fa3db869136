//! Node shutdown.

use std::{net::UdpSocket, time::Duration};

use qmesh::{Authority, MemoryNetwork, Reason, prelude::*};
use tokio::{
    runtime::{Builder, Runtime},
    time::{Instant, sleep},
};

#[tokio::test]
async fn an_unresponsive_peer_does_not_delay_shutdown() {
    qmesh_test_support::clock::run_while_idle(1);
    // A socket that accepts every packet and never responds, like the port of a killed process that another
    // program has reused.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = Address::Quic { host: "127.0.0.1".to_owned(), port: silent.local_addr().unwrap().port() };
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let node = Node::builder("lobby").identity(identity).seed(seed).start().await.unwrap();
    sleep(Duration::from_millis(300)).await;
    let start = Instant::now();
    node.shutdown().await;
    // A shutdown that waits for the peer takes three seconds.
    assert!(start.elapsed() < Duration::from_millis(2500), "{:?}", start.elapsed());
}

#[qmesh::service(name = "tests.Echo")]
trait Echo {
    async fn say(&self, text: String) -> String;
    async fn wait(&mut self);
    async fn count(&self, upto: u64) -> Receiver<u64>;
    #[oneway]
    async fn note(&self, text: String);
}

struct EchoService;

impl Echo for EchoService {
    async fn say(&self, text: String) -> String {
        text
    }

    async fn wait(&mut self) {
        std::future::pending().await
    }

    async fn count(&self, upto: u64) -> Receiver<u64> {
        Receiver::of(0..upto)
    }

    async fn note(&self, _text: String) {}
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// A node outlives its runtime if one `#[tokio::test]` starts it in a `static`, and another test uses it.
#[test]
fn calls_fail_immediately_once_the_runtime_of_their_node_is_gone() {
    for shards in [0, 1] {
        let (network, identity) =
            (MemoryNetwork::new(7), Identity::issued_by(&Authority::ephemeral("test").unwrap()));
        let node = |name: &str| {
            let mut config = Config::default();
            config.shards = shards;
            let node = Node::builder(name).identity(identity.clone()).memory(&network).config(config);
            node.seed(Address::memory("far"))
        };
        let (surviving, dropped) = (runtime(), runtime());
        let far = surviving.block_on(node("far").serve(EchoServer::new(|| EchoService)).start()).unwrap();
        let caller_node = dropped.block_on(node("guest").start()).unwrap();
        let near = dropped.block_on(node("near").serve(EchoServer::new(|| EchoService)).start()).unwrap();
        let clients = [caller_node.client::<EchoClient>(), near.client()];
        let (pinned, waiting) = (clients[0].pinned(), clients[1].clone());
        surviving.block_on(async {
            for client in clients.iter().chain([&pinned]) {
                assert_eq!(client.say("x").await.unwrap(), "x", "a running node works from any runtime");
            }
        });
        let pending_call = surviving.spawn(async move { waiting.wait().await });
        std::thread::sleep(Duration::from_millis(50));
        drop(dropped);
        let start = Instant::now();
        surviving.block_on(async {
            pending_call.await.unwrap().unwrap_err();
            let arguments = serde_json::json!({"text": "x"});
            for (client, node) in clients.iter().chain([&pinned]).zip([&caller_node, &near, &caller_node]) {
                let json = node.call_json("tests.Echo", "say", &arguments, Duration::from_secs(10));
                let failures = [
                    client.say("x").await.unwrap_err(),
                    client.count(3).await.unwrap_err(),
                    client.note("x").await.unwrap_err(),
                    client.note("x").try_send().unwrap_err(),
                    json.await.unwrap_err().failure().unwrap().clone(),
                ];
                for failure in failures {
                    assert_eq!(
                        (failure.outcome(), failure.reason()),
                        (Outcome::NotSent, Reason::Unavailable)
                    );
                    assert!(failure.detail().contains("runtime"), "{failure}");
                }
            }
            tokio::join!(caller_node.shutdown(), near.shutdown());
            assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
            far.shutdown().await;
        });
    }
}

#[tokio::test]
async fn spawned_tasks_are_cancelled_when_their_node_stops() {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    for (shards, graceful) in [(0, true), (0, false), (1, true), (1, false)] {
        let mut config = Config::default();
        config.shards = shards;
        let network = MemoryNetwork::new(7);
        let node = Node::builder("lobby").identity(identity.clone()).memory(&network).config(config);
        let node = node.start().await.unwrap();
        assert_eq!(node.spawn(async { 7 }).await.unwrap(), 7);
        let work = node.spawn(std::future::pending::<()>());
        if graceful {
            node.shutdown().await;
            assert!(
                node.spawn(std::future::pending::<()>()).await.unwrap_err().is_cancelled(),
                "tasks spawned after shutdown are cancelled"
            );
        }
        drop(node);
        assert!(work.await.unwrap_err().is_cancelled());
    }
}
