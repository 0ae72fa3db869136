//! A mesh that has lost its policy or revocations: `--require-policy`, and what `qmesh doctor` notices.

use std::fs;

use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    gateway::exchange,
    host::{Host, NodeProcess, names},
    identities::{ca_host, issue},
};

const SAY: [&str; 3] = ["call", "echo.Echo/say", r#"{"text":"hi"}"#];
const SERVE: [&str; 4] = ["serve", "echo.Echo", "--cert", "alpha.pem"];
const DENY: &str = "[[deny]]\ncallers = \"client/intern\"\ncalls = \"*\"\n";

async fn apply(host: &Host, node: &NodeProcess, file: &str) {
    fs::write(host.path().join("policy.toml"), file).unwrap();
    host.json(&["policy", "apply", "policy.toml", "--node", node.url()]).await;
}

/// The findings about lost state.
async fn findings(host: &Host, node: &NodeProcess, flags: &[&str]) -> Value {
    let run = host.run(&[&["doctor", "-o", "json", "--node", node.url()], flags].concat()).await;
    let mut found = serde_json::from_str::<Value>(&run.stdout).expect(&run.stderr)["findings"].take();
    let is_loss = |kind: &str| kind.starts_with("forgotten") || kind == "locked_out";
    found.as_array_mut().unwrap().retain(|it| is_loss(it["kind"].as_str().unwrap()));
    found
}

async fn stop(node: NodeProcess) {
    node.signal("TERM");
    assert_eq!(node.exited().await, 0);
}

async fn call_as(host: &Host, certificate: &str, node: &NodeProcess) -> i32 {
    host.run(&[&SAY[..], &["--cert", certificate, "--node", node.url()]].concat()).await.code
}

/// Publishes a message, and returns all that the NATS port sends. The last command ends the connection.
async fn publish(address: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"CONNECT {}\r\nPUB news 0\r\n\r\nPING\r\nBYE\r\n").await.unwrap();
    let mut said = String::new();
    stream.read_to_string(&mut said).await.unwrap();
    said
}

#[tokio::test]
async fn a_node_without_its_required_policy_refuses_every_entry() {
    let host = Host::new();
    fs::write(host.path().join("tokens"), "qa 5f1c0e7a9b3d4e2f8a6c\n").unwrap();
    let gateway = ["--gateway", "0", "--tokens", "tokens", "--gateway-allow", "client/qa=*"];
    let serve = ["serve", "echo.Echo", "--metrics", "0", "--require-policy"];
    let node = host.start(&[&serve[..], &gateway].concat()).await;
    let nats = ["topic", "serve", "--nats", "0", "--without-proof", "guest"];
    let mut topics = host.start_with(&nats, &[("QMESH_REQUIRE_POLICY", "true")]).await;
    let port = topics.next().await["address"].as_str().unwrap().to_owned();
    host.eventually(&["nodes", "--node", node.url()], |nodes| names(nodes, "name").len() == 2).await;
    let token = "authorization: Bearer 5f1c0e7a9b3d4e2f8a6c\r\n";
    let post = async || exchange(&node, "POST /echo.Echo/say", token, SAY[2]).await;

    for (command, code) in [(&SAY[..], 6), (&["health"], 1)] {
        for through in [&node, &topics] {
            let run = host.run(&[command, &["--node", through.url()]].concat()).await;
            assert!(run.code == code && run.stderr.contains("policy apply"), "{run:?}");
        }
    }
    let response = post().await;
    assert!(
        [" 503 ", "not_executed", "lacks its policy"].iter().all(|it| response.contains(it)),
        "{response}"
    );
    assert!(publish(&port).await.contains("-ERR 'this node lacks its policy"));
    assert!(node.get("/readyz").await.contains(" 503 ") && node.get("/livez").await.contains(" 200 "));
    assert!(exchange(&node, "GET /qmesh/health", "", "").await.contains("NOT_SERVING"));
    assert_eq!(names(&findings(&host, &node, &[]).await, "kind"), ["locked_out"; 2]);

    apply(&host, &node, "[service.\"echo.Echo\"]\nretries = 1").await;
    assert_eq!(host.json(&SAY).await, "hi");
    assert!(post().await.contains(" 200 ") && node.get("/readyz").await.contains(" 200 "));
    assert!(publish(&port).await.contains("PONG"));
}

#[tokio::test]
async fn doctor_notices_a_forgotten_or_older_policy_and_forgotten_revocations() {
    let (ca, server, laptop) = (ca_host().await, Host::new(), Host::new());
    issue(&ca, "alpha", &[], &server).await;
    for client in ["ops", "intern", "thief"] {
        issue(&ca, client, &["--client"], &laptop).await;
    }
    let (node, data) = (server.start(&SERVE).await, server.path().join(".qmesh"));
    apply(&ca, &node, "# Open.").await;
    let older = fs::read(data.join("nodes/alpha/policy.json")).unwrap();
    apply(&ca, &node, DENY).await;
    ca.json(&["ca", "revoke", "thief", "--client", "--node", node.url()]).await;
    assert!(findings(&laptop, &node, &["--cert", "ops.pem"]).await[0].is_null());

    stop(node).await;
    fs::write(data.join("nodes/alpha/policy.json"), older).unwrap();
    let node = server.start(&SERVE).await;
    let found = findings(&laptop, &node, &["--cert", "ops.pem"]).await;
    assert!(found[0]["what"].to_string().contains("has the older policy"), "{found}");

    stop(node).await;
    fs::remove_dir_all(data).unwrap();
    let node = server.start(&SERVE).await;
    // A drain gives the mesh a policy number again, but no rules.
    ca.json(&["drain", "alpha", "--force", "--node", node.url()]).await;
    ca.json(&["undrain", "alpha", "--node", node.url()]).await;
    let dir = ca.path().join(".qmesh/authority");
    let found = findings(&laptop, &node, &["--dir", dir.to_str().unwrap()]).await;
    assert_eq!(names(&found, "kind"), ["forgotten_policy", "forgotten_revocations"]);

    let advised = found[0]["advice"].as_str().unwrap().split('`').nth(1).unwrap();
    let file = advised.split_once(" policy apply ").unwrap().1;
    // A path with spaces is quoted for the shell.
    assert!(!file.contains(' ') || file.starts_with('\''), "{advised}");
    ca.json(&["policy", "apply", file.trim_matches('\''), "--node", node.url()]).await;
    assert!(findings(&ca, &node, &[]).await[0].is_null());
    for (certificate, code) in [("ops.pem", 0), ("intern.pem", 6), ("thief.pem", 3)] {
        assert_eq!(call_as(&laptop, certificate, &node).await, code, "{certificate}");
    }
}

#[tokio::test]
async fn a_stored_copy_of_a_policy_is_compared_with_its_own_mesh() {
    let host = Host::new();
    let node = host.start(&["serve", "echo.Echo"]).await;
    for file in ["last-policy-dev@7.toml", "last-policy-prod@8.toml", "last-policy-dev@x.toml"] {
        fs::write(host.path().join(".qmesh/authority").join(file), DENY).unwrap();
    }
    let found = findings(&host, &node, &[]).await;
    assert_eq!(names(&found, "what"), ["the mesh has forgotten policy 7, and has none"]);
}

#[tokio::test]
async fn a_renewed_certificate_brings_the_revocations_to_an_empty_data_directory() {
    let (ca, server, laptop) = (ca_host().await, Host::new(), Host::new());
    issue(&ca, "alpha", &[], &server).await;
    issue(&ca, "thief", &["--client"], &laptop).await;
    let authority = qmesh::Authority::open(&ca.path().join(".qmesh/authority")).unwrap();
    authority.revoke("thief", qmesh::identity::Role::Client).unwrap();
    issue(&ca, "alpha", &["--renew"], &server).await;
    assert_eq!(call_as(&laptop, "thief.pem", &server.start(&SERVE).await).await, 3);
}
