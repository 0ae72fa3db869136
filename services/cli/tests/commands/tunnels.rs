//! `qmesh expose` and `qmesh forward`: reaching an ordinary server by name.

use qmesh_test_support::{process::STEP_TIMEOUT, wait::eventually};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use crate::host::Host;

#[tokio::test]
async fn a_server_is_reached_by_name_and_shutdown_lets_open_connections_finish() {
    let host = Host::new();
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap().to_string();
    let exposer = host.start(&["expose", &address, "--as", "db"]).await;
    assert_eq!((&exposer.summary["node"], &exposer.summary["services"]), (&json!("db"), &json!(["db"])));
    let mut forwarder = host.start(&["forward", "db"]).await;
    let port = forwarder.next().await;
    assert_eq!(port["tunnel"], "db");
    let port = port["address"].as_str().unwrap().strip_prefix("tcp://").unwrap().to_owned();

    let mut client = TcpStream::connect(&port).await.unwrap();
    client.write_all(b"hello").await.unwrap();
    let mut stream = loop {
        let (mut stream, _) = server.accept().await.unwrap();
        // Health checks connect without sending anything.
        if stream.read_exact(&mut [0; 5]).await.is_ok() {
            break stream;
        }
    };
    forwarder.signal("TERM");
    // The forwarder releases its port, while the open connection keeps working.
    eventually(STEP_TIMEOUT, "the port is free", async || TcpListener::bind(&port).await.is_ok()).await;
    stream.write_all(b"bye").await.unwrap();
    drop(stream);
    let mut response = Vec::new();
    client.read_to_end(&mut response).await.unwrap();
    assert_eq!(response, b"bye");
    drop(client);
    assert_eq!(forwarder.exited().await, 0);
    let counted = host.json(&["call", "db/connections"]).await;
    assert_eq!((&counted["sent_bytes"], &counted["received_bytes"]), (&json!(5), &json!(3)), "{counted}");
}

#[tokio::test]
async fn invalid_addresses_and_missing_names_are_rejected_with_a_hint() {
    let host = Host::new();
    for (typed, expected) in [
        (
            &["expose", "quic://127.0.0.1:1", "--as", "db"][..],
            "write a port, tcp://HOST:PORT or unix:///PATH",
        ),
        (&["expose", "5432"], "--as <NAME>"),
        (&["forward"], "<NAME>"),
        (&["forward", "--socks", "0", "--protocol", "postgres"], "<NAME>"),
    ] {
        let run = host.run(typed).await;
        assert_eq!(run.code, 2, "{typed:?}: {run:?}");
        assert!(run.stderr.contains(expected), "{typed:?}: {run:?}");
    }
}

#[tokio::test]
async fn a_forwarder_whose_port_is_in_use_prints_no_startup_summary() {
    let host = Host::new();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    for flag in ["--port", "--socks"] {
        let run = host.run(&["forward", "db", flag, &port]).await;
        assert_eq!((run.code, run.stdout.as_str()), (2, ""), "{flag}: {run:?}");
        assert!(run.stderr.contains("cannot be opened"), "{flag}: {run:?}");
    }
}

#[tokio::test]
async fn connections_of_a_tunnel_are_counted_and_explained_as_calls() {
    let host = Host::new();
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap().to_string();
    let _exposer = host.start(&["expose", &address, "--as", "db"]).await;
    let mut forwarder = host.start(&["forward", "db"]).await;
    let opened = forwarder.next().await;
    let port = opened["address"].as_str().unwrap().strip_prefix("tcp://").unwrap();
    host.eventually(&["services", "--node", "forward"], |services| services[0]["name"] == "db").await;
    let serve = async {
        loop {
            let (mut stream, _) = server.accept().await.unwrap();
            stream.write_all(b"hello").await.ok();
        }
    };
    let load = async {
        loop {
            let mut client = TcpStream::connect(port).await.unwrap();
            client.read_to_end(&mut Vec::new()).await.ok();
            // Limit the rate, since closed connections hold their ports for a while.
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let has_rate = |status: &Value| {
        status["edges"].as_array().unwrap().iter().any(|edge| {
            edge["from_node"] == "forward" && edge["service"] == "db" && edge["rate"].as_f64() > Some(0.0)
        })
    };
    let trace_of = |calls: &Value| {
        let call =
            calls.as_array()?.iter().find(|call| call["node"] == "forward" && call["status"] == "ok")?;
        call["trace"].as_str().map(str::to_owned)
    };
    let inspect = async {
        host.eventually(&["top"], has_rate).await;
        host.eventually(&["trace", "--all", "--service", "db"], |calls| trace_of(calls).is_some()).await
    };
    let calls = tokio::select! {
        calls = inspect => calls,
        () = serve => unreachable!("the loop is endless"),
        () = load => unreachable!("the loop is endless"),
    };
    let why = host.run(&["why", &trace_of(&calls).unwrap(), "--node", "forward"]).await;
    assert!(why.stdout.contains("db/connect called by forward: ok after "), "{why:?}");
    assert!(why.stdout.contains(" at db by "), "{why:?}");
}
