//! Valid and invalid flags and environment variables.

use serde_json::Value;

use crate::host::Host;

#[tokio::test]
async fn an_empty_variable_counts_as_unset() {
    let host = Host::new();
    let empty = [("QMESH_CERT", ""), ("QMESH_NODE", ""), ("QMESH_DATA_DIR", " ")];
    let _dev = host.start_with(&["dev", "--no-mdns"], &empty).await;
    // The second set of values ends in `\r`, as if it came from a file with Windows line endings.
    for variables in [empty, [("QMESH_CERT", "\r"), ("QMESH_NODE", "dev\r"), ("QMESH_DATA_DIR", ".qmesh\r")]]
    {
        let run = host.run_with(&["nodes", "-o", "json"], &variables).await;
        assert_eq!(run.code, 0, "{run:?}");
    }
}

#[tokio::test]
async fn invalid_values_are_rejected_with_a_specific_message() {
    let host = Host::new();
    for (args, fragments) in [
        (&["call", "clock.Clock/now", "--timeout", "0"] as &[&str], &["0 is too short"] as &[&str]),
        (&["call", "clock.Clock/now", "--timeout", "1,000ms"], &["1000ms or 1.5s"]),
        (&["call", "clock.Clock/now", "--timeout", "-5"], &["'-5'", "cannot be negative"]),
        (&["load", "echo.Echo", "--rate", "-1"], &["'-1'", "0.001 to 100000"]),
        (&["serve", "echo.Echo", "--name", "°"], &["for example lobby-1"]),
        (&["demo", "--pace", "5s"], &["4s at most"]),
        (&["events", "--since", "yesterday"], &["14:30"]),
        (
            &["call", "clock.Clock/now", "--tmeout", "5"],
            &["--timeout", "Usage: qmesh call [OPTIONS] <SERVICE/METHOD> [JSON]"],
        ),
    ] {
        let run = host.run_with(args, &[("QMESH_DATA_DIR", "elsewhere")]).await;
        assert_eq!(run.code, 2, "{run:?}");
        for fragment in fragments {
            assert!(run.stderr.contains(fragment), "`{fragment}` is not in: {}", run.stderr);
        }
        assert!(!run.stderr.contains("use '-- "), "{}", run.stderr);
        let run = host.run(&[args, &["-o", "json"]].concat()).await;
        let report: Value = serde_json::from_str(&run.stderr).unwrap_or_else(|_| panic!("{run:?}"));
        assert_eq!((run.code, &report["error"]["exit"]), (2, &2.into()), "{report}");
    }
}

#[tokio::test]
async fn rules_can_be_tried_without_a_node() {
    let host = Host::new();
    let rules = "[[allow]]\ncallers = [\"client/*\"]\ncalls = [\"*\"]\n[[deny]]\ncallers = [\"*\"]\ncalls = [\"echo.Echo/say\"]\n";
    std::fs::write(host.path().join("rules.toml"), rules).unwrap();
    for (caller, call, code, fragment) in [
        ("client/ops", "echo.Echo/fail", 0, "may call echo.Echo/fail: [[allow]] number 1 allows it"),
        ("client/Ops", "echo.echo/Say", 1, "may not call echo.Echo/say: [[deny]] number 1 denies it"),
        ("node/a", "echo.Echo/fail", 1, "no [[allow]] allows it"),
    ] {
        let run =
            host.run(&["serve", "echo.Echo", "--authorize", "rules.toml", "--check", caller, call]).await;
        assert!(run.code == code && run.stdout.contains(fragment), "{run:?}");
    }
    let check =
        |service| ["serve", "echo.Echo", "--authorize", "rules.toml", "--check", "client/ops", service];
    let unknown = host.run(&check("ecoh.Echo/fail")).await;
    assert!(unknown.code == 2 && unknown.stderr.contains("did you mean echo.Echo?"), "{unknown:?}");
    let id = qmesh::identity::PrivateKey::generate().unwrap().id();
    std::fs::write(
        host.path().join("rules.toml"),
        rules.replace("client/*\"", &format!("client/*\", \"id/{id}\"")),
    )
    .unwrap();
    let run = host.run(&check("echo.Echo/fail")).await;
    assert!(run.code == 0 && run.stderr.contains("rules for id/ID"), "{run:?}");
    assert!(!host.path().join(".qmesh").exists(), "no node was started");
}
