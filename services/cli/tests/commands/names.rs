//! Names as people type them: of nodes, services, methods and events.

use serde_json::json;

use crate::host::Host;

#[tokio::test]
async fn capitals_and_spaces_do_not_matter() {
    let host = Host::new();
    let node = host.start(&["serve", " ECHO.echo,clock.clock", "--name", "MacBook-Pro.local"]).await;
    assert_eq!(node.summary["node"], "macbook-pro.local");
    assert_eq!(node.summary["services"], json!(["clock.Clock", "echo.Echo"]));
    let id = node.summary["id"].as_str().unwrap();
    for args in [
        &["call", " echo.echo/SAY/ ", "{\"text\":\"x\"}\n", "--timeout", "5S"] as &[&str],
        &["tree", &id[..6]],
        &["tree", "MACBOOK-PRO.local"],
        &["nodes", "--node", "MacBook-Pro.local"],
        &["nodes", "--node", &id[..6]],
        &["nodes", "--node", ""],
        &["events", "--of", "", "--service", ""],
        &["trace", "--service", ""],
        &["events", "--of", "MacBook-Pro.Local", "--service", "Echo.Echo", "--kind", "Service-Ready, joined"],
        &["trace", "--all", "--outcome", "deadline exceeded", "--service", "ECHO.ECHO"],
        &["services", "echo.echo"],
        &["completions", "Bash"],
    ] {
        let run = host.run(&[args, &["-o", "JSON"]].concat()).await;
        assert_eq!(run.code, 0, "{args:?}: {run:?}");
        assert!(!run.stdout.is_empty(), "{args:?}");
    }
}

#[tokio::test]
async fn an_unknown_name_is_rejected_with_the_known_names() {
    let host = Host::new();
    let _dev = host.dev().await;
    for (args, code, fragments) in [
        (
            &["call", "ecoh.Echo/say", r#"{"text":"x"}"#, "--timeout", "1h"] as &[&str],
            2,
            &["did you mean echo.Echo?", "known services: clock.Clock, echo.Echo"] as &[&str],
        ),
        (&["call", "Echo/Say", r#"{"text":"x"}"#, "--timeout", "1h"], 2, &["did you mean echo.Echo?"]),
        (&["trace", "--outcome", "nonsense"], 2, &["nonsense", "deadline_exceeded"]),
        (&["trace", "--service", "nope.Nope"], 2, &["no service `nope.Nope`", "clock.Clock, echo.Echo"]),
        (&["events", "--service", "echo.Ecoh"], 2, &["did you mean echo.Echo?"]),
        (&["events", "--of", "nope"], 2, &["no node `nope`", "known nodes: dev"]),
        (&["nodes", "--node", "nope"], 3, &["no node `nope`", "knows dev"]),
    ] {
        let run = host.run(args).await;
        assert_eq!(run.code, code, "{args:?}: {run:?}");
        for fragment in fragments {
            assert!(run.stderr.contains(fragment), "`{fragment}` is not in: {}", run.stderr);
        }
    }
    // With JSON output, an unknown name gives an empty list and a notice with the reason.
    for args in [
        &["trace", "--service", "nope.Nope"] as &[&str],
        &["events", "--service", "nope.Nope"],
        &["events", "--of", "nope"],
    ] {
        let run = host.run(&[args, &["-o", "json"]].concat()).await;
        assert!(run.code == 0 && matches!(run.stdout.trim(), "" | "[]"), "{args:?}: {run:?}");
        assert!(run.stderr.contains("notice") && run.stderr.contains("nope"), "{args:?}: {run:?}");
    }
}

#[tokio::test]
async fn another_node_at_the_same_address_is_not_mistaken_for_a_dead_one() {
    let host = Host::new();
    let down = host.start(&["serve", "echo.Echo", "--name", "rack-11-2"]).await;
    let listen = down.url().to_owned();
    down.signal("KILL");
    down.exited().await;
    // Another node listens at the same address.
    let _other = host.start(&["serve", "echo.Echo", "--name", "rack-1-12", "--listen", &listen]).await;
    let run = host.run(&["health", "--node", "rack-11-2"]).await;
    assert!(run.code == 3 && run.stderr.contains("rack-11-2"), "{run:?}");
    assert_eq!(host.run(&["health", "--node", "rack-1-12"]).await.code, 0);
}
