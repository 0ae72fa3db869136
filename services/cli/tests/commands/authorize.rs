//! `--authorize`: authorization rules from a file.

use std::fs;

use crate::host::Host;

const RULES: &str = r#"
[[allow]]
callers = ["client/cli", "node/c"]
calls = ["echo.Echo/who_am_i", "echo.Echo/fail"]

[[deny]]
callers = ["*"]
calls = ["echo.Echo/fail"]
"#;

#[tokio::test]
async fn rules_from_a_file_allow_and_deny_calls() {
    let host = Host::new();
    fs::write(host.path().join("rules.toml"), RULES).unwrap();
    let _node_with_rules =
        host.start(&["serve", "echo.Echo", "--name", "b", "--authorize", "rules.toml"]).await;
    let identity = host.json(&["call", "echo.Echo/WhoAmI", "--node", "b"]).await;
    assert_eq!((&identity["caller"], &identity["on_behalf_of"]), (&"cli".into(), &serde_json::Value::Null));
    // A node that calls on behalf of a CLI client forwards the client's identity.
    let _other = host.start(&["serve", "clock.Clock", "--name", "c"]).await;
    let identity = host.json(&["call", "echo.Echo/WhoAmI", "--node", "c"]).await;
    assert_eq!((&identity["caller"], &identity["on_behalf_of"]), (&"c".into(), &"cli".into()));
    for method in ["echo.Echo/Say", "echo.Echo/Fail"] {
        let run = host.run(&["call", method, r#"{"text":"hello","reason":"x"}"#, "--node", "b"]).await;
        assert_eq!(run.code, 6, "{run:?}");
        assert!(
            run.stderr.contains("client/cli") && run.stderr.contains("may not call echo.Echo/"),
            "{run:?}"
        );
        assert!(!run.stderr.contains("a retry is safe"), "{run:?}");
    }
}

#[tokio::test]
async fn invalid_rules_are_reported_with_their_line() {
    let host = Host::new();
    for (rules, fragments) in [
        (
            "[[allow]]\ncallers = [\"billing\"]\ncalls = [\"*\"]\n",
            &["line 2", "`billing` names no callers", "node/"] as &[&str],
        ),
        ("[[allow]]\ncallers = [\"*\"]\ncalls = [\"echo.Echo/Say\"]\n", &["line 3", "without capitals"]),
        ("[[alow]]\n", &["line 1", "unknown field `alow`", "`allow`"]),
        ("[[allow]]\ncallers = [\"*\"]\n", &["line 1", "missing field `calls`"]),
        ("[[allow]]\ncallers = \"*\"\ncalls = [\"*\"]\n", &["line 2", "expected a sequence"]),
        ("allow = [\n", &["line 1", "unclosed array"]),
        ("", &["allow no call at all", "[[allow]]"]),
    ] {
        fs::write(host.path().join("rules.toml"), rules).unwrap();
        let run = host.run(&["serve", "echo.Echo", "--authorize", "rules.toml"]).await;
        assert_eq!(run.code, 2, "{run:?}");
        for fragment in fragments.iter().chain(&["rules.toml", "qmesh serve --help"]) {
            assert!(run.stderr.contains(fragment), "`{fragment}` is not in: {}", run.stderr);
        }
    }
    let run = host.run(&["serve", "echo.Echo", "--authorize", "none.toml"]).await;
    assert!(run.code == 2 && run.stderr.contains("cannot read the rules in none.toml"), "{run:?}");
    assert!(!host.path().join(".qmesh").exists(), "no node was started");
}
