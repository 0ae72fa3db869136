//! `qmesh call --by-key`: calls to entities.

use qmesh::{Identity, Node};

use crate::host::Host;

#[qmesh::service(name = "tests.Tally")]
trait Tally {
    async fn add(&mut self, number: u64) -> u64;
}

#[derive(Default)]
struct Sum(u64);

impl Tally for Sum {
    async fn add(&mut self, number: u64) -> u64 {
        self.0 += number;
        self.0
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
