//! `qmesh call --by-key`: calls to entities.

use qmesh::{Identity, Node, Receiver};

use crate::host::Host;

#[qmesh::service(name = "tests.Tally")]
trait Tally {
    async fn add(&mut self, number: u64) -> u64;
    async fn follow(&self) -> Receiver<u64>;
}

#[derive(Default)]
struct Sum(u64);

impl Tally for Sum {
    async fn add(&mut self, number: u64) -> u64 {
        self.0 += number;
        self.0
    }

    async fn follow(&self) -> Receiver<u64> {
        Receiver::of([self.0])
    }
}

/// The arguments of each call.
const TWO: &str = r#"{"number":2}"#;

#[tokio::test]
async fn by_key_selects_the_entity() {
    let host = Host::new();
    let _dev = host.dev().await;
    let data_dir = host.path().join(".qmesh");
    let identity = Identity::dev(&data_dir).unwrap();
    let server = TallyServer::per_key(|_key| Sum::default());
    let node =
        Node::builder("tally").identity(identity).data_dir(&data_dir).serve(server).start().await.unwrap();
    host.eventually(&["services", "--node", "dev"], |services| services.to_string().contains("tests.Tally"))
        .await;
    // The connected node either serves the key or forwards the call.
    for (connected, key, sum) in [("dev", "ada", "2\n"), ("tally", "ada", "4\n"), ("dev", "bob", "2\n")] {
        let run = host.run(&["call", "tests.Tally/add", TWO, "--by-key", key, "--node", connected]).await;
        assert_eq!((run.code, run.stdout.as_str()), (0, sum), "{connected}, {key}: {run:?}");
    }
    let run = host.run(&["call", "tests.Tally/add", TWO, "--node", "dev"]).await;
    assert!(run.code == 2 && run.stderr.contains("--by-key"), "{run:?}");
    node.shutdown().await;
}

#[tokio::test]
async fn a_streaming_call_reaches_the_owner_of_its_key() {
    let host = Host::new();
    let data_dir = host.path().join(".qmesh");
    let mut nodes = Vec::new();
    for name in ["one", "two"] {
        let node = Node::builder(name).identity(Identity::dev(&data_dir).unwrap()).data_dir(&data_dir);
        nodes.push(node.serve(TallyServer::per_key(|key| Sum(key.parse().unwrap()))).start().await.unwrap());
    }
    for name in ["one", "two"] {
        let has_both = |services: &serde_json::Value| services.to_string().contains(r#"["one","two"]"#);
        host.eventually(&["services", "--node", name], has_both).await;
    }
    for (key, connected) in [("1", "one"), ("1", "two"), ("2", "one"), ("2", "two")] {
        let run = host.run(&["call", "tests.Tally/follow", "--by-key", key, "--node", connected]).await;
        assert_eq!((run.code, run.stdout.trim()), (0, key), "{run:?}");
    }
}
