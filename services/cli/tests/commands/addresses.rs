//! Addresses as people type and copy them.

use crate::host::{Host, names};

#[tokio::test]
async fn common_spellings_of_a_node_address_are_accepted() {
    let host = Host::new();
    let node = host
        .start(&[
            "serve",
            "echo.Echo",
            "--listen",
            "localhost:0",
            "--metrics",
            "localhost:0",
            "--console=http://127.0.0.1:0/",
        ])
        .await;
    let url = node.url().to_owned();
    assert!(url.starts_with("quic://127.0.0.1:"), "{url}");
    let host_and_port = url.strip_prefix("quic://").unwrap();
    let port = host_and_port.rsplit(':').next().unwrap();
    for typed in [
        host_and_port.to_owned(),
        format!("localhost:{port}"),
        format!(" QUIC://{host_and_port}/ "),
        format!("quic:{host_and_port}"),
        "echo".to_owned(),
    ] {
        let nodes = host.json(&["nodes", "--node", &typed]).await;
        assert_eq!(names(&nodes, "name"), ["echo"], "{typed}");
    }
}

#[tokio::test]
async fn an_invalid_address_gets_a_suggestion() {
    let host = Host::new();
    let _dev = host.dev().await;
    let named = host.start(&["serve", "echo.Echo", "--name", "10.0.0.5"]).await;
    assert_eq!(
        names(&host.json(&["tree", "--node", "10.0.0.5"]).await, "path").first().map(String::as_str),
        Some("node")
    );
    drop(named);
    for (typed, suggestion) in [
        ("127.0.0.1", "quic://127.0.0.1:4433"),
        ("::1:4433", "quic://[::1]:4433"),
        ("::1", "quic://[::1]:4433"),
        ("http://127.0.0.1:4433", "quic://127.0.0.1:4433"),
    ] {
        for args in [&["nodes", "--node", typed][..], &["serve", "echo.Echo", "--seed", typed]] {
            let run = host.run(args).await;
            assert!(run.code == 2 && run.stderr.contains(suggestion), "{args:?}: {run:?}");
        }
    }
}

#[tokio::test]
async fn one_argument_names_several_seeds() {
    let (one, two, host) = (Host::new(), Host::new(), Host::new());
    // The hosts share one certificate authority. With a separate authority each, they would form three
    // meshes.
    let dir = host.path().join("authority").display().to_string();
    host.json(&["ca", "init", "--dir", &dir]).await;
    for (name, to) in [("one", &one), ("two", &two), ("third", &host)] {
        let out = to.path().display().to_string();
        host.json(&["ca", "issue", name, "--dir", &dir, "--out", &out]).await;
    }
    let first = one.start(&["serve", "echo.Echo", "--cert", "one.pem"]).await;
    let second = two.start(&["serve", "echo.Echo", "--cert", "two.pem"]).await;
    let seeds = format!("{}, {},", first.url(), second.url());
    let third =
        host.start(&["serve", "clock.Clock", "--cert", "third.pem", "--seed", &seeds, "--seed", ""]).await;
    host.json(&["ca", "issue", "me", "--client", "--dir", &dir, "--out", "."]).await;
    let list_nodes = ["nodes", "--cert", "me.pem", "--node", third.url()];
    host.eventually(&list_nodes, |nodes| names(nodes, "name") == ["one", "third", "two"]).await;
}
