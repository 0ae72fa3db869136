//! Exit codes and error messages.

use serde_json::Value;

use crate::host::{Host, ProcessOutput, json_lines};

fn assert_error(run: &ProcessOutput, code: i32, fragments: &[&str]) {
    assert_eq!(run.code, code, "{run:?}");
    assert!(run.stdout.is_empty(), "{run:?}");
    for fragment in fragments {
        assert!(run.stderr.contains(fragment), "`{fragment}` is not in: {}", run.stderr);
    }
}

#[tokio::test]
async fn without_a_node_the_error_suggests_the_next_step() {
    let host = Host::new();
    let run = host.run(&["nodes"]).await;
    assert_error(&run, 3, &["error: no node has run here", "start one with `", "qmesh dev`"]);
    assert!(!host.path().join(".qmesh").exists(), "a client creates no data directory");
    host.json(&["ca", "init", "--mesh", "lonely"]).await;
    assert_error(&host.run(&["tree"]).await, 3, &["no node of mesh `lonely` answers", "qmesh dev`"]);
    let run = host.run(&["nodes", "--node", "quic://127.0.0.1:1"]).await;
    assert_error(&run, 3, &["at quic://127.0.0.1:1", "tried quic://127.0.0.1:1: "]);
}

#[tokio::test]
async fn usage_errors_are_reported_before_connecting() {
    let host = Host::new();
    for (args, fragments) in [
        (&["call", "echo.Echo"] as &[&str], &["SERVICE/METHOD", "echo.Echo/Say"] as &[&str]),
        (&["call", "echo.Echo/Say", "{"], &["not JSON", r#"'{"text":"hello"}'"#]),
        (&["call", "echo.Echo/Say", "[1]"], &["not a JSON object: [1]"]),
        (&["call", "echo.Echo/Say", "--timeout", "soon"], &["--timeout"]),
        (
            &["serve", "echo.Ego"],
            &["there is no built-in service `echo.Ego`; the built-in services are clock.Clock, echo.Echo"],
        ),
        (&["serve"], &["<SERVICE>"]),
        (&["serve", "echo.Echo", "--seed", "10.0.0.1"], &["quic://10.0.0.1:4433"]),
        (&["serve", "echo.Echo", "--dns", "mesh"], &["HOST:PORT"]),
    ] {
        assert_error(&host.run(args).await, 2, fragments);
    }
}

#[tokio::test]
async fn a_failed_call_reports_whether_a_retry_is_safe() {
    let host = Host::new();
    let _dev = host.plain_dev().await;
    for (args, code, fragments) in [
        (
            &["call", "echo.Echo/Fail", r#"{"reason":"a test"}"#] as &[&str],
            4,
            &[r#"answered with its own error: {"asked":"a test"}"#] as &[&str],
        ),
        // Control characters from a service do not reach the terminal.
        (&["call", "echo.Echo/Fail", r#"{"reason":"a\u009btest"}"#], 4, &[r#"{"asked":"atest"}"#]),
        (
            &["call", "nope.Nope/say", "--timeout", "500ms"],
            5,
            &[
                "waiting up to 500ms",
                "known services: clock.Clock, echo.Echo; dev has found no other node",
                "error: no node serves nope.Nope",
                "start a node that serves it",
            ],
        ),
        (
            &["call", "echo.Echo/Shout"],
            2,
            &["not executed", "has no method `shout`; it has say, repeat, count, who_am_i, fail"],
        ),
        (
            &["call", "echo.Echo/Say"],
            2,
            &["say needs `text` (String): ", r#" call echo.Echo/say '{"text":"…"}'"#, "nothing was executed"],
        ),
        (
            &["call", "clock.Clock/now", r#"{"a":1}"#],
            2,
            &["`now` takes no arguments", "nothing was executed"],
        ),
        (
            &["call", "clock.Clock/wait", r#"{"millis":60000}"#, "--timeout", "3s"],
            7,
            &["outcome unknown", "it may have run"],
        ),
    ] {
        assert_error(&host.run(args).await, code, fragments);
    }
}

#[tokio::test]
async fn errors_are_json_with_json_output() {
    let host = Host::new();
    let _dev = host.dev().await;
    let run = host.run(&["-o", "json", "call", "echo.Echo/Fail", r#"{"reason":"a test"}"#]).await;
    let report: Value = serde_json::from_str(&run.stderr).unwrap();
    assert_eq!((run.code, &report["error"]["exit"]), (4, &Value::from(4)));
    assert_eq!(report["error"]["service_error"]["asked"], "a test");
    let run = host.run(&["-o", "json", "call", "echo.Echo/Shout"]).await;
    let report: Value = serde_json::from_str(&run.stderr).unwrap();
    assert_eq!(report["error"]["failure"]["outcome"], "NotExecuted");
}

#[tokio::test]
async fn a_second_node_with_the_same_name_and_data_directory_is_rejected() {
    let host = Host::new();
    let _dev = host.dev().await;
    assert_error(&host.run(&["dev", "--no-mdns"]).await, 1, &["`dev` is already running", "--name NAME"]);
}

#[tokio::test]
async fn advertising_a_wildcard_address_is_rejected() {
    let host = Host::new();
    let run = host.run(&["serve", "echo.Echo", "--advertise", "quic://0.0.0.0:4433"]).await;
    assert_error(&run, 1, &["--advertise quic://HOST:PORT"]);
}

#[tokio::test]
async fn an_unusable_directory_or_port_gets_a_suggestion() {
    let host = Host::new();
    std::fs::write(host.path().join("file"), "").unwrap();
    let run = host.run(&["dev", "--no-mdns", "--data-dir", "file"]).await;
    assert_error(&run, 1, &["file/authority", "--data-dir DIR"]);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let run = host.run(&["dev", "--no-mdns", "--metrics", &port]).await;
    assert_error(&run, 1, &["cannot listen on 127.0.0.1:", "for metrics", "--metrics 0"]);
    let run = host.run(&["dev", "--no-mdns", "--console", &port]).await;
    assert_error(&run, 1, &[&port, "--console alone"]);
}

#[tokio::test]
async fn invalid_web_settings_are_named_by_their_flags() {
    let host = Host::new();
    let run = host.run(&["serve", "echo.Echo", "--listen", "wss://127.0.0.1:0/mesh"]).await;
    assert_error(&run, 2, &["--web-cert is needed", "--web-key FILE"]);
    std::fs::write(host.path().join("notes.txt"), "no certificate").unwrap();
    let run = host.run(&["serve", "echo.Echo", "--web-authority", "notes.txt"]).await;
    assert_error(&run, 2, &["--web-authority must be certificates as PEM"]);
}

#[tokio::test]
async fn a_node_whose_console_is_refused_does_not_start() {
    let host = Host::new();
    std::fs::write(host.path().join("weak"), "short").unwrap();
    for command in [["serve", "echo.Echo"], ["dev", "--no-mdns"]] {
        for (file, code, why) in [("weak", 2, "too short"), ("missing", 1, "cannot read the token")] {
            let run =
                host.run(&[&command[..], &["--console", "0", "--console-token-file", file]].concat()).await;
            assert_error(&run, code, &[why]);
            assert!(!host.path().join(".qmesh/nodes").exists(), "{command:?}");
        }
    }
}

#[tokio::test]
async fn with_json_output_the_log_is_json_unless_a_setting_says_otherwise() {
    let host = Host::new();
    let serve = ["serve", "echo.Echo", "--log=debug", "-o", "json"];
    let mut json_node = host.spawn(&[&serve[..], &["--name=json"]].concat());
    json_node.wait_for_stdout("addresses").await;

    let call = ["call", "echo.Echo/Fail", r#"{"reason":"a test"}"#, "-o", "json"];
    let run = host.run_with(&call, &[("RUST_LOG", "debug")]).await;
    let lines = json_lines(&run.stderr);
    assert!(lines.iter().any(|line| line["level"] == "DEBUG"), "{run:?}");
    assert_eq!(lines.last().unwrap()["error"]["exit"], 4, "{run:?}");
    // A lone node may log nothing at this level until its first handshake.
    let line = json_node.wait_for_stderr("DEBUG").await;
    assert_eq!(json_lines(&line)[0]["level"], "DEBUG");

    let mut text_node = host.spawn(&[&serve[..], &["--name=text", "--log-format=text"]].concat());
    let line = text_node.wait_for_stderr("DEBUG").await;
    assert!(!line.starts_with('{'), "{line}");
}
