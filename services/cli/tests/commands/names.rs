//! Names as people type them: of nodes, services, methods and events.

use serde_json::json;

use crate::host::Host;

#[tokio::test]
async fn capitals_and_spaces_do_not_matter() {
    let host = Host::new();
    let node = host.start(&["serve", " ECHO.echo,clock.clock", "--name", "MacBook-Pro.local"]).await;
    assert_eq!(node.about["node"], "macbook-pro.local");
    assert_eq!(node.about["services"], json!(["clock.Clock", "echo.Echo"]));
    let id = node.about["id"].as_str().unwrap();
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
        let ran = host.run(&[args, &["-o", "JSON"]].concat()).await;
        assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
        assert!(!ran.stdout.is_empty(), "{args:?}");
    }
}

#[tokio::test]
async fn an_unknown_name_is_rejected_with_the_known_names() {
    let host = Host::new();
    let _dev = host.dev().await;
    for (args, code, parts) in [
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
        let ran = host.run(args).await;
        assert_eq!(ran.code, code, "{args:?}: {ran:?}");
        for part in parts {
            assert!(ran.stderr.contains(part), "`{part}` is not in: {}", ran.stderr);
        }
    }
    // Programs get an empty list, and a notice with the reason.
    for args in [
        &["trace", "--service", "nope.Nope"] as &[&str],
        &["events", "--service", "nope.Nope"],
        &["events", "--of", "nope"],
    ] {
        let ran = host.run(&[args, &["-o", "json"]].concat()).await;
        assert!(ran.code == 0 && matches!(ran.stdout.trim(), "" | "[]"), "{args:?}: {ran:?}");
        assert!(ran.stderr.contains("notice") && ran.stderr.contains("nope"), "{args:?}: {ran:?}");
    }
}

#[tokio::test]
async fn another_node_at_the_same_address_is_not_mistaken_for_a_dead_one() {
    let host = Host::new();
    let down = host.start(&["serve", "echo.Echo", "--name", "rack-11-2"]).await;
    let listen = down.url().to_owned();
    down.signal("KILL");
    down.ended().await;
    // Another node listens at the same address.
    let _other = host.start(&["serve", "echo.Echo", "--name", "rack-1-12", "--listen", &listen]).await;
    let ran = host.run(&["health", "--node", "rack-11-2"]).await;
    assert!(ran.code == 3 && ran.stderr.contains("rack-11-2"), "{ran:?}");
    assert_eq!(host.run(&["health", "--node", "rack-1-12"]).await.code, 0);
}
