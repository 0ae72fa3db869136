//! `--qtalk` of the commands that run a node.

use std::{process::Stdio, time::Duration};

use qmesh_qtalk::{Config, Dialer, Handlers, Peer, PeerConfig, Session};
use serde_json::Value;
use tokio::{process::Command, time::timeout};

use crate::{
    host::{Host, NodeProcess},
    identities::{ca_host, issue},
};

const STEP_TIMEOUT: Duration = Duration::from_secs(60);

fn peer(session: Session, codec: &str) -> Peer {
    Peer::new(session, PeerConfig::new(codec.parse().unwrap()), Handlers::new())
}

async fn caller_of(peer: &Peer) -> Value {
    let response: Value = timeout(STEP_TIMEOUT, peer.call("echo.Echo.WhoAmI", &())).await.unwrap().unwrap();
    response["caller"].clone()
}

/// The address of the next listener that the node prints.
async fn next_address(node: &mut NodeProcess) -> String {
    let line = node.next().await;
    assert_eq!(line["protocol"], "qtalk");
    line["address"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_dev_node_prints_its_listeners_and_counts_their_sessions_in_one_metric() {
    let host = Host::new();
    let words =
        "dev --no-mdns --metrics 0 --gateway 0 --qtalk tcp://127.0.0.1:0 --qtalk ws://127.0.0.1:0?codec=cbor";
    let (mut dev, mut peers) = (host.start(&words.split(' ').collect::<Vec<_>>()).await, Vec::new());
    for codec in ["json", "cbor"] {
        let address = next_address(&mut dev).await.parse().unwrap();
        let peer = peer(Dialer::new().dial(&address).await.unwrap(), codec);
        assert_eq!(caller_of(&peer).await, "anonymous");
        peers.push(peer);
    }
    let metrics = dev.metrics().await;
    let sessions: Vec<_> =
        metrics.lines().filter(|line| line.starts_with("qmesh_gateway_qtalk_sessions")).collect();
    assert!(matches!(sessions[..], [line] if line.ends_with(" 2")), "{metrics}");
    dev.signal("INT");
    assert_eq!(dev.exited().await, 0);
}

#[tokio::test]
async fn a_stdio_listener_owns_standard_output_and_the_node_exits_when_input_closes() {
    let host = Host::new();
    let serve = "serve echo.Echo --without-proof parent --gateway-allow client/parent=echo.Echo/*";
    for (words, caller) in [(serve, "parent"), ("dev --no-mdns --no-console", "anonymous")] {
        let words: Vec<_> = words.split(' ').chain(["--qtalk", "stdio:"]).collect();
        let mut node = host.command(&words).stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let pipes = tokio::io::join(node.stdout.take().unwrap(), node.stdin.take().unwrap());
        let peer = peer(Session::new(pipes, Config::default()), "json");
        assert_eq!(caller_of(&peer).await, caller);
        peer.session().close();
        assert!(timeout(STEP_TIMEOUT, node.wait()).await.unwrap().unwrap().success());
    }
}

#[tokio::test]
async fn a_certificate_authenticates_a_peer_until_it_is_revoked() {
    let (ca_host, host) = (ca_host().await, Host::new());
    issue(&ca_host, "alpha", &[], &host).await;
    issue(&ca_host, "tool", &["--client"], &host).await;
    let words = "serve echo.Echo --cert alpha.pem --qtalk tls://127.0.0.1:0 --gateway-allow client/tool=*";
    let mut node = host.start(&words.split(' ').collect::<Vec<_>>()).await;
    let address = next_address(&mut node).await.replace("tls://", "");
    let mut tls = Command::new("openssl");
    tls.current_dir(host.path()).stderr(Stdio::null());
    tls.args(["s_client", "-quiet", "-cert", "tool.pem", "-key", "tool.key.pem", "-connect", &address]);
    let peer = peer(Dialer::new().spawn(tls).unwrap(), "json");
    assert_eq!(caller_of(&peer).await, "tool");
    ca_host.json(&["ca", "revoke", "tool", "--client", "--node", node.url()]).await;
    assert!(peer.call::<Value>("echo.Echo.WhoAmI", &()).await.is_err());
    timeout(STEP_TIMEOUT, peer.closed()).await.unwrap();
}

#[tokio::test]
async fn a_misconfigured_listener_fails_to_start_with_a_hint() {
    let host = Host::new();
    for (words, hint) in [
        ("tcp://127.0.0.1:0 --gateway-allow *", "--without-proof NAME"),
        ("ws://127.0.0.1:0 --gateway-allow *", "--tokens at ws://"),
        ("tcp://127.0.0.1:0 --without-proof tools", "--gateway-allow 'shop.Cart/*'"),
        ("tcp://127.0.0.1:0?codec=gob", "write codec=json"),
        ("tls://127.0.0.1:0 --qtalk-publish tools/upper", "such as tools.Upper"),
        ("stdio: --qtalk stdio:", "leave one out"),
    ] {
        let run =
            host.run(&["gateway", "--qtalk"].into_iter().chain(words.split(' ')).collect::<Vec<_>>()).await;
        assert!(run.code == 2 && run.stderr.contains(hint), "{words}: {run:?}");
    }
}
