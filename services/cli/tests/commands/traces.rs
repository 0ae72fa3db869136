//! `qmesh trace` and `qmesh why`: what happened to a call.

use serde_json::Value;

use crate::host::{Host, ProcessOutput, names};

/// The trace's id, which a failed call prints to standard error.
pub(crate) fn trace_id(failed: &ProcessOutput) -> String {
    let line = failed.stderr.lines().find_map(|line| line.trim().strip_prefix("explain the call: "));
    let (_program, id) =
        line.and_then(|line| line.split_once(" why ")).unwrap_or_else(|| panic!("{failed:?}"));
    assert!(id.len() == 32, "{id}");
    id.to_owned()
}

#[tokio::test]
async fn a_failed_call_names_its_trace_which_has_spans_from_every_node() {
    let host = Host::new();
    let _dev = host.dev().await;
    let _far = host.start(&["serve", "clock.Clock", "--name", "far"]).await;
    host.eventually(&["nodes"], |nodes| names(nodes, "name").len() == 2).await;
    // `far` does not serve `echo.Echo`, so it forwards the call to `dev`.
    let wrong = ["call", "echo.Echo/say", r#"{"txt":"x"}"#, "--node", "far"];
    let failed = host.run(&wrong).await;
    assert_ne!(failed.code, 0, "{failed:?}");
    let id = trace_id(&failed);
    let spans = host.json(&["trace", &id, "--node", "dev"]).await;
    let mut nodes = names(&spans, "node");
    nodes.sort();
    nodes.dedup();
    assert_eq!(nodes, ["dev", "far"], "{spans:#}");
    let shown = host.run(&["trace", &id[..8]]).await;
    assert_eq!(shown.code, 0, "{shown:?}");
    assert!(shown.stdout.starts_with(&format!("trace {id}")), "{}", shown.stdout);
    assert!(
        shown.stdout.contains("bad arguments: ") && !shown.stdout.contains("attempt 1"),
        "{}",
        shown.stdout
    );
    let shown = host.run(&["trace", &id[..8], "--spans"]).await;
    assert!(shown.stdout.contains("└─ attempt 1 at dev"), "{}", shown.stdout);
    assert!(shown.stdout.contains("   └─ served"), "{}", shown.stdout);
    let mut tree = shown.stdout.split("\n\n").nth(1).unwrap().lines();
    assert!(tree.all(|line| line.chars().count() <= 80), "{}", shown.stdout);
    let why = host.json(&["why", &id[..8]]).await;
    assert_eq!(names(&why, "method"), ["echo.Echo/say"]);
    let attempt = &why[0]["attempts"][0];
    assert_eq!((&attempt["peer"], &attempt["path"]), (&"dev".into(), &"unix".into()), "{why:#}");
    assert_eq!(attempt["candidates"][0]["chosen"], true);
    let explanation = host.run(&["why", &id]).await.stdout;
    assert!(
        explanation.contains("attempt 1 at dev by unix") && explanation.contains("no other node served it"),
        "{explanation}"
    );
    let succeeded = host.run(&["call", "echo.Echo/say", r#"{"text":"x"}"#, "--node", "far"]).await;
    assert_eq!(succeeded.code, 0, "{succeeded:?}");
    let calls = host.json(&["trace", "--outcome", "ok"]).await;
    let call = calls.as_array().unwrap().iter().find(|call| call["kind"] == "client").unwrap();
    assert_eq!((&call["node"], &call["peer"]), (&"far".into(), &"dev".into()), "{calls:#}");
    let one = host.json(&["trace", "--outcome", "ok", "--max", "1"]).await;
    assert_eq!(one.as_array().map(Vec::len), Some(1), "{one:#}");
    let listed = host.run(&["trace", "--outcome", "ok"]).await.stdout;
    let id = &call["trace"].as_str().unwrap()[..12];
    assert_eq!(listed.matches(id).count(), 1, "a call that two nodes report is listed once: {listed}");
    let failed = host.run(&[&wrong[..], &["-o", "json"]].concat()).await;
    let error: Value = serde_json::from_str(failed.stderr.lines().last().unwrap()).unwrap();
    assert_eq!(error["error"]["trace"].as_str().unwrap().len(), 32, "{error:#}");
}

#[tokio::test]
async fn a_failure_is_found_by_its_text_and_shown_with_it() {
    let host = Host::new();
    let _dev = host.dev().await;
    for reason in ["bad checksum", "sold out"] {
        host.run(&["call", "echo.Echo/fail", &format!(r#"{{"reason":"{reason}"}}"#)]).await;
    }
    let search = ["trace", "--method", "fail", "--text", "checksum", "--faster", "1h", "--since", "1h"];
    let listed = host.run(&search).await.stdout;
    assert!(listed.contains("bad checksum") && !listed.contains("sold out"), "{listed}");
    let id = &names(&host.json(&search).await, "trace")[0];
    for command in ["trace", "why"] {
        let shown = host.run(&[command, id]).await.stdout;
        assert!(shown.contains("bad checksum"), "{shown}");
    }
    for other in [["--method", "say"], ["--by-key", "ada"], ["--until", "1h"]] {
        let found = host.json(&[&["trace"][..], &other].concat()).await;
        assert_eq!(found, Value::Array(Vec::new()), "{other:?}");
    }
}

#[tokio::test]
async fn slow_and_failed_calls_are_listed_by_default_and_others_on_request() {
    let host = Host::new();
    let _dev = host.dev().await;
    let succeeded = host.run(&["call", "echo.Echo/say", r#"{"text":"x"}"#]).await;
    assert_eq!(succeeded.code, 0, "{succeeded:?}");
    assert!(!succeeded.stderr.contains("trace"), "{succeeded:?}");
    let none = host.run(&["trace"]).await;
    let all = host.json(&["trace", "--all"]).await;
    assert_eq!(
        (names(&all, "kind"), names(&all, "status")),
        (vec!["client".to_owned()], vec!["ok".to_owned()])
    );
    // If the machine pauses, any call may be slow.
    let is_slow = all[0]["duration_us"].as_u64().unwrap() >= 100_000;
    assert_ne!(none.stdout.contains("no traced call failed or took 100ms"), is_slow, "{none:?} {all:#}");
    let failed = host.run(&["call", "nowhere.To/go", "--timeout", "0.2"]).await;
    assert_ne!(failed.code, 0);
    let failed = host.run(&["call", "echo.Echo/say", r#"{"wrong":1}"#]).await;
    let id = trace_id(&failed);
    let listed = host.json(&["trace", "--outcome", "bad_arguments"]).await;
    assert!(names(&listed, "trace").contains(&id), "{listed:#}");
    assert_eq!(host.json(&["trace", "--service", "clock.Clock", "--all"]).await, Value::Array(Vec::new()));
    let table = host.run(&["trace"]).await.stdout;
    assert!(table.starts_with("TRACE") && table.contains(&id[..12]), "{table}");
    for (wrong, code) in [(["trace", "abc"], 2), (["why", "xyzxyz"], 2), (["why", "000000"], 1)] {
        let run = host.run(&wrong).await;
        assert_eq!(run.code, code, "{wrong:?}: {run:?}");
    }
}
