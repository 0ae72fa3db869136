//! Flags and environment variables, right and wrong ones.

use serde_json::Value;

use crate::host::Host;

#[tokio::test]
async fn an_empty_variable_is_none() {
    let host = Host::new();
    let empty = [("QMESH_CERT", ""), ("QMESH_NODE", ""), ("QMESH_DATA_DIR", " ")];
    let _dev = host.start_with(&["dev", "--no-mdns"], &empty).await;
    // The second set comes from a file with Windows line ends.
    for variables in [empty, [("QMESH_CERT", "\r"), ("QMESH_NODE", "dev\r"), ("QMESH_DATA_DIR", ".qmesh\r")]]
    {
        let ran = host.run_with(&["nodes", "-o", "json"], &variables).await;
        assert_eq!(ran.code, 0, "{ran:?}");
    }
}

#[tokio::test]
async fn wrong_values_are_refused_by_name() {
    let host = Host::new();
    for (args, parts) in [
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
        let ran = host.run_with(args, &[("QMESH_DATA_DIR", "elsewhere")]).await;
        assert_eq!(ran.code, 2, "{ran:?}");
        for part in parts {
            assert!(ran.stderr.contains(part), "`{part}` is not in: {}", ran.stderr);
        }
        assert!(!ran.stderr.contains("use '-- "), "{}", ran.stderr);
        let ran = host.run(&[args, &["-o", "json"]].concat()).await;
        let report: Value = serde_json::from_str(&ran.stderr).unwrap_or_else(|_| panic!("{ran:?}"));
        assert_eq!((ran.code, &report["error"]["exit"]), (2, &2.into()), "{report}");
    }
}

#[tokio::test]
async fn rules_can_be_tried_without_a_node() {
    let host = Host::new();
    let rules = "[[allow]]\ncallers = [\"client/*\"]\ncalls = [\"*\"]\n[[deny]]\ncallers = [\"*\"]\ncalls = [\"echo.Echo/say\"]\n";
    std::fs::write(host.path().join("rules.toml"), rules).unwrap();
    for (caller, call, code, part) in [
        ("client/ops", "echo.Echo/fail", 0, "may call echo.Echo/fail: [[allow]] number 1 allows it"),
        ("client/Ops", "echo.echo/Say", 1, "may not call echo.Echo/say: [[deny]] number 1 denies it"),
        ("node/a", "echo.Echo/fail", 1, "no [[allow]] allows it"),
    ] {
        let ran =
            host.run(&["serve", "echo.Echo", "--authorize", "rules.toml", "--check", caller, call]).await;
        assert!(ran.code == code && ran.stdout.contains(part), "{ran:?}");
    }
    let check =
        |service| ["serve", "echo.Echo", "--authorize", "rules.toml", "--check", "client/ops", service];
    let unknown = host.run(&check("ecoh.Echo/fail")).await;
    assert!(unknown.code == 2 && unknown.stderr.contains("did you mean echo.Echo?"), "{unknown:?}");
    let id = qmesh::PrivateKey::generate().unwrap().id();
    std::fs::write(
        host.path().join("rules.toml"),
        rules.replace("client/*\"", &format!("client/*\", \"id/{id}\"")),
    )
    .unwrap();
    let ran = host.run(&check("echo.Echo/fail")).await;
    assert!(ran.code == 0 && ran.stderr.contains("rules for id/ID"), "{ran:?}");
    assert!(!host.path().join(".qmesh").exists(), "no node was started");
}
