//! `qmesh call` with the address of a qtalk peer, and `qmesh import` of a qtalk program.

use std::{fs, future::pending};

use qmesh_qtalk::{Call, Codec, Dialect, Handlers, ListenOptions, Listener, Peer, PeerConfig};
use qmesh_test_support::process::signal;
use serde_json::{Value, json};
use tokio::{process::Command, task::JoinSet};

use crate::host::{Host, names};

/// A listening qtalk program. Dropping this closes its sessions.
struct QtalkServer {
    address: String,
    _serving: JoinSet<()>,
}

fn functions() -> Handlers {
    Handlers::new()
        .function("svc.Upper", |_, (text,): (String,)| async move { Ok(text.to_uppercase()) })
        .function("svc.Wait", |_, _: Value| pending::<Result<(), _>>())
        .raw("svc.Describe", |call: Call| async move {
            let values = [call.codec().encode(&call.dialect().to_string())?, call.arguments().clone()];
            Ok(call.answer_frames(&values).await?)
        })
        .raw("svc.Die", |call: Call| async move {
            call.peer().session().close();
            Ok(())
        })
        .raw("svc.Double", |call: Call| async move {
            let null = call.codec().null();
            let (mut reader, mut writer) = call.proceed(null).await?;
            while let Some(number) = reader.receive_value::<u32>().await? {
                match number {
                    0 => return Ok(writer.fail("no zeros").await?),
                    _ => writer.send_value(&(2 * number)).await?,
                }
            }
            Ok(())
        })
        .raw("svc.Copy", |call: Call| async move {
            let null = call.codec().null();
            let (mut reader, mut writer) = call.proceed(null).await?;
            tokio::io::copy(&mut reader, &mut writer).await?;
            Ok(())
        })
}

impl QtalkServer {
    async fn listen(address: &str, codec: Codec) -> Self {
        let mut listener =
            Box::pin(Listener::bind(&address.parse().unwrap(), ListenOptions::default())).await.unwrap();
        let (address, mut serving) = (listener.address().to_string(), JoinSet::new());
        serving.spawn(async move {
            let mut peers = Vec::new();
            while let Some(incoming) = listener.accept().await {
                let session = Box::pin(incoming.handshake(None)).await.unwrap().session;
                peers.push(Peer::new(session, PeerConfig::new(codec), functions()));
            }
        });
        Self { address, _serving: serving }
    }

    fn url(&self, selector: &str) -> String {
        format!("{}{}{selector}", self.address, if self.address.starts_with("unix") { '#' } else { '/' })
    }
}

#[tokio::test]
async fn a_peer_is_called_without_a_node_over_tcp_unix_websocket_and_quic() {
    let host = Host::new();
    let socket = format!("unix://{}", host.path().join("peer.sock").display());
    for address in ["tcp://127.0.0.1:0", &socket, "ws://127.0.0.1:0", "quic://127.0.0.1:0"] {
        let program = QtalkServer::listen(address, Codec::Json).await;
        let run = host.run(&["call", &program.url("svc/Upper"), r#"["hi"]"#]).await;
        assert_eq!((run.code, run.stdout.as_str()), (0, "\"HI\"\n"), "{address}: {run:?}");
    }
    assert!(!host.path().join(".qmesh").exists(), "no certificate was created");
}

#[tokio::test]
async fn a_tls_peer_must_be_verified_by_a_trusted_ca() {
    let host = Host::new();
    let openssl_args = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=peer \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout web.key -out web.pem";
    let openssl = Command::new("openssl")
        .args(openssl_args.split(' '))
        .current_dir(host.path())
        .output()
        .await
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");
    let words = "dev --no-mdns --qtalk tls://127.0.0.1:0 --qtalk wss://127.0.0.1:0 \
                 --gateway-cert web.pem --gateway-key web.key";
    let mut dev = host.start(&words.split(' ').collect::<Vec<_>>()).await;
    for _ in ["tls", "wss"] {
        let say = format!("{}/echo.Echo/Say", dev.next().await["address"].as_str().unwrap());
        let run = host.run(&["call", &say, r#"["hi"]"#]).await;
        assert!(run.code == 5 && run.stderr.contains("certificate"), "{run:?}");
        assert_eq!(host.json(&["call", &say, r#"["hi"]"#, "--server-ca", "web.pem"]).await, "hi");
    }
}

#[tokio::test]
async fn a_call_supports_codecs_dialects_multiple_values_and_streams() {
    let (host, program) = (Host::new(), QtalkServer::listen("tcp://127.0.0.1:0", Codec::Cbor).await);
    let call = async |selector, flags: &[&str], input| {
        let target = program.url(selector);
        host.run_with_input(&[&["call", &target, "--codec", "cbor", "-o", "json"], flags].concat(), input)
            .await
    };
    let value = r#"[null,{"a":18446744073709551615},1.5]"#;
    for dialect in [Dialect::Selector, Dialect::Short].map(|dialect| dialect.to_string()) {
        let run = call("svc.Describe", &["-", "--dialect", &dialect], value).await;
        assert_eq!(run.stdout, format!("\"{dialect}\"\n{value}\n"), "{run:?}");
    }
    for (selector, flags, input, code, printed) in [
        ("svc.Double", &[][..], "1 2\n3", 0, "2\n4\n6\n"),
        ("svc.Double", &[], "1 0", 7, "2\n"),
        ("svc.Copy", &["--raw"], "any\0bytes", 0, "any\0bytes"),
    ] {
        let run = call(selector, flags, input).await;
        assert_eq!((run.code, run.stdout.as_str()), (code, printed), "{run:?}");
    }
    assert_eq!(call("svc.Double", &[], "1 oops").await.code, 2);
    let silent = host.spawn(&["call", &program.url("svc.Double"), "--codec", "cbor", "--idle", "100ms"]);
    assert_eq!(silent.wait_for_exit().await.code, 7);
}

#[tokio::test]
async fn the_exit_code_reflects_the_outcome_of_the_call() {
    let (host, program) = (Host::new(), QtalkServer::listen("tcp://127.0.0.1:0", Codec::Json).await);
    let unbound = format!("unix://{}#svc.Upper", host.path().join("nobody.sock").display());
    for (words, code, fragment) in [
        (&[&*program.url("svc.Lower")][..], 4, "not found: /svc/Lower"),
        (&[&unbound], 5, "cannot reach unix://"),
        (&[&program.url("svc.Wait"), "--timeout", "1s"], 7, "has not answered within 1"),
        (&[&program.url("svc.Die")], 7, "it may have run"),
        (&[&program.url("svc.Upper"), "[hi]"], 2, "write one JSON array"),
        (&[&program.address], 2, "names no function"),
        (&[&program.url("svc.Upper"), "--codec", "xml"], 2, "`json` or `cbor`"),
        (&[&program.url("svc.Upper"), "--server-ca", "ca.pem"], 2, "has no TLS"),
        (&["echo.Echo/say", "--codec", "cbor"], 2, "apply only to a qtalk peer"),
    ] {
        let run = host.run(&[&["call"], words].concat()).await;
        assert!(run.code == code && run.stderr.contains(fragment), "{words:?}: {run:?}");
    }
}

#[tokio::test]
async fn an_imported_program_is_published_only_while_it_is_reachable() {
    let host = Host::new();
    let socket = format!("unix://{}", host.path().join("peer.sock").display());
    let program = QtalkServer::listen(&socket, Codec::Cbor).await;
    let methods = ["--method", "svc.Upper(text)", "--method", "twice=svc.Double:both"];
    let node = host
        .start(&[&["import", &socket, "--as", "text.Tools", "--codec", "cbor"], &methods[..]].concat())
        .await;
    let upper = ["call", "text.Tools/Upper", r#"{"text":"hi"}"#, "--timeout", "60s"];
    assert_eq!(host.json(&upper).await, "HI");
    assert_eq!(host.run_with_input(&["call", "text.Tools/twice"], "1 2").await.stdout, "2\n4\n");

    drop(program);
    host.eventually(&["services"], |services| names(services, "name").is_empty()).await;
    let _program = QtalkServer::listen(&socket, Codec::Cbor).await;
    host.eventually(&["services"], |services| names(services, "name") == ["text.Tools"]).await;
    assert_eq!(host.json(&upper).await, "HI");
    node.signal("INT");
    assert_eq!(node.exited().await, 0);
}

#[tokio::test]
async fn an_imported_child_is_started_again_after_it_was_killed() {
    let host = Host::new();
    // The child is a node of another mesh, which serves qtalk on its standard input and output.
    let child = r#"echo $$ > pid; exec "$0" dev --no-mdns --data-dir other --qtalk stdio:"#;
    let import_args = ["import", "--as", "child.Echo", "--method", "echo.Echo.Say", "-o", "json"];
    let mut import =
        host.spawn(&[&import_args[..], &["--", "sh", "-c", child, env!("CARGO_BIN_EXE_qmesh")]].concat());
    import.read_line().await.unwrap();
    let say = ["call", "child.Echo/say", r#"{"args":["hi"]}"#, "--timeout", "60s"];
    assert_eq!(host.json(&say).await, json!("hi"));

    let pid = || fs::read_to_string(host.path().join("pid")).unwrap().trim().to_owned();
    let first = pid();
    signal(first.parse().unwrap(), "KILL");
    host.eventually(&["services"], |_| pid() != first).await;
    host.eventually(&["services"], |services| names(services, "name") == ["child.Echo"]).await;
    assert_eq!(host.json(&say).await, json!("hi"));
    import.signal("INT");
    // The child inherits standard error, so this also waits for the child to exit.
    assert_eq!(import.wait_for_exit().await.code, 0);
}

#[tokio::test]
async fn a_misconfigured_import_fails_with_a_hint() {
    let host = Host::new();
    let unbound = format!("unix://{}", host.path().join("nobody.sock").display());
    for (words, code, fragment) in [
        (&[&*unbound][..], 2, "needs --as and --method"),
        (&[&unbound, "--as", "a.B", "--method", "a(b"], 2, "do not end with `)`"),
        (&[&unbound, "--as", "a.B", "--method", "a"], 1, "start the qtalk program"),
        (&["--as", "a.B", "--method", "a", "--", "./missing"], 1, "cannot reach ./missing"),
    ] {
        let run = host.run(&[&["import"], words].concat()).await;
        assert!(run.code == code && run.stderr.contains(fragment), "{words:?}: {run:?}");
    }
}
