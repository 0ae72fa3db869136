//! A program as the child of a node, joined over its standard input and output.

use qmesh::{Outcome, prelude::*};
use qmesh_tests::{TestMesh, secs, work::WorkClient};
use tokio::{process::Command, time::sleep};

use super::host::{Host, WORKER};

#[tokio::test]
async fn a_child_serves_its_parent_over_its_standard_streams() {
    // A `Host` is a temporary directory with this settings file, in which the programs run.
    let host = Host::new("");
    let identity = Identity::dev(host.path().join(".qmesh")).unwrap();
    let parent = Node::builder("parent").identity(identity).start().await.unwrap();
    let command = host.command(WORKER, &["--name=helper", "--listen=stdio:"], &[]);
    assert_eq!(parent.start_child(command).await.unwrap(), "helper");
    // By now the child has also found its parent in the data directory, but the session still uses the pipes.
    sleep(secs(2)).await;
    parent.client::<WorkClient>().pause(1).await.unwrap();
    let child = parent.nodes().into_iter().find(|node| node.name == "helper").unwrap();
    assert_eq!(child.path.as_deref(), Some("stdio"));
    parent.shutdown().await;
}

#[tokio::test]
async fn the_error_names_a_child_that_fails_to_start() {
    let parent = TestMesh::new().quic_node("parent", None).start().await.unwrap();
    let failure = parent.start_child(Command::new("/nowhere/worker")).await.unwrap_err();
    assert_eq!(failure.outcome(), Outcome::NotSent);
    assert!(failure.to_string().contains("`/nowhere/worker` failed to start"), "{failure}");
    parent.shutdown().await;
}
