//! `qmesh policy`, `qmesh drain` and `qmesh canary`.

use std::fs;

use serde_json::{Value, json};

use crate::{
    gateway::exchange,
    host::{Host, NodeProcess, ProcessOutput, names},
    traces::trace_id,
};

const SAY: [&str; 3] = ["call", "echo.Echo/say", r#"{"text":"hi"}"#];

/// Runs `qmesh policy ACTION` on a file with this content.
async fn with_file(host: &Host, action: &str, file: impl AsRef<[u8]>) -> ProcessOutput {
    fs::write(host.path().join("policy.toml"), file).unwrap();
    host.run(&["policy", action, "policy.toml"]).await
}

#[track_caller]
fn expect(run: &ProcessOutput, code: i32, texts: &[&str]) {
    let said = format!("{} {}", run.stdout, run.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(run.code == code && texts.iter().all(|text| said.contains(text)), "{texts:?}: {run:?}");
}

/// Starts `old` with version 1 and a gateway, and `new` with version 2.
pub(crate) async fn two_versions(host: &Host) -> [NodeProcess; 2] {
    fs::write(host.path().join("tokens"), "qa 5f1c0e7a9b3d4e2f8a6c\n").unwrap();
    let serve = |name, version| {
        ["serve", "echo.Echo", "--name", name, "--service-version", version, "--metrics", "0"]
    };
    let gateway = ["--gateway", "0", "--tokens", "tokens", "--gateway-allow", "client/qa=*"];
    let nodes = [
        host.start(&[&serve("old", "1")[..], &gateway].concat()).await,
        host.start(&serve("new", "2")).await,
    ];
    for node in ["old", "new"] {
        host.eventually(&["services", "--node", node], |services| {
            services[0]["versions"] == json!(["1", "2"])
        })
        .await;
    }
    nodes
}

#[tokio::test]
async fn a_file_is_checked_compared_applied_and_undone() {
    let host = Host::new();
    let _nodes = two_versions(&host).await;
    let typo = with_file(&host, "apply", "[service.\"echo.Echo\"]\ntimout = \"1s\"").await;
    expect(&typo, 2, &["policy.toml, line 2", "did you mean timeout?"]);
    expect(&with_file(&host, "apply", "\n").await, 2, &["policy.toml is empty", "only a comment"]);
    let unknown = with_file(&host, "check", "\n[service.\"echo.Ecko\"]\nretries = 1").await;
    expect(&unknown, 0, &["warning: policy.toml, line 2", "did you mean echo.Echo?"]);
    expect(
        &with_file(&host, "apply", "[service.\"echo.Echo\"]\nhedge = \"repeat\"").await,
        2,
        &["cannot be hedged"],
    );

    let outage = "allow = [{ callers = \"client/a\", calls = \"*\" }]\n\
                  service.\"echo.Echo\".weights = { old = 0, new = 0 }";
    expect(&with_file(&host, "check", outage).await, 0, &["no [[allow]] names a node", "have weight 0"]);

    let deny = "[[deny]]\ncallers = \"*\"\ncalls = \"*\"\n";
    expect(&with_file(&host, "diff", deny).await, 1, &["+[[deny]]"]);
    expect(&with_file(&host, "apply", deny).await, 0, &["in force on 2 of 2 nodes: new, old"]);
    let from_windows = format!("\u{feff}{}", deny.replace('\n', "\r\n"));
    let utf_16: Vec<_> = from_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    expect(&with_file(&host, "apply", utf_16).await, 0, &["nothing has changed"]);
    expect(&with_file(&host, "diff", from_windows).await, 0, &["is the policy in force"]);
    expect(&host.run(&["policy", "status"]).await, 0, &["1 [[deny]]", "1 step can be undone"]);
    let refused = host.run(&SAY).await;
    expect(&refused, 6, &["line 1 of the policy denies it"]);

    // The policy survives a replacement of its signer.
    host.json(&["ca", "rotate"]).await;
    host.json(&["ca", "rotate", "--finish", "--force"]).await;
    assert_eq!(host.json(&["policy", "undo"]).await["in_force"], json!(["new", "old"]));
    expect(&host.run(&SAY).await, 0, &["hi"]);
    expect(&host.run(&["policy", "undo"]).await, 1, &["no earlier policy"]);
}

#[tokio::test]
async fn the_gateway_reports_limits_and_a_tester_chooses_the_version() {
    let host = Host::new();
    let [old, _new] = two_versions(&host).await;
    let file = "[[limit]]\ncallers = \"client/qa\"\ncalls = \"*\"\nper_instance = \"1/h\"\n\
                [service.\"echo.Echo\"]\nsplit = { 1 = 1 }\ntesters = \"client/*\"\ntimeout = \"7s\"";
    expect(&with_file(&host, "apply", file).await, 0, &[]);
    for (version, expected) in [("1", "200 OK"), ("1", "429 Too"), ("2", "200 OK"), ("2", "retry-after: 3")] {
        let headers = format!("authorization: Bearer 5f1c0e7a9b3d4e2f8a6c\r\nqmesh-version: {version}\r\n");
        let response = exchange(&old, "POST /echo.Echo/say", &headers, SAY[2]).await;
        assert!(response.contains(expected), "{expected}: {response}");
    }
    let connect = "authorization: Bearer 5f1c0e7a9b3d4e2f8a6c\r\nconnect-protocol-version: 1\r\n";
    let response = exchange(&old, "POST /echo.Echo/Say", connect, SAY[2]).await;
    assert!(response.contains("pushback-ms") && response.contains("\nretry-after: 3"), "{response}");
    let failed = host.run(&["call", "echo.Echo/say", "{}", "--service-version", "2", "--node", "old"]).await;
    let why = host.run(&["why", &trace_id(&failed)]).await;
    expect(&why, 0, &["attempt 1 at new", "policy, line 7: a tester has chosen the version 2"]);
}

#[tokio::test]
async fn a_drain_spares_the_last_instance_and_doctor_reports_a_node_without_the_policy() {
    let host = Host::new();
    let [old, _new] = two_versions(&host).await;
    expect(&host.run(&["drain", "older"]).await, 2, &["known nodes: new, old"]);
    expect(&host.run(&["drain", "old"]).await, 0, &["old is drained and idle"]);
    expect(&host.run(&["drain", "new", "echo.Echo"]).await, 1, &["new has the last instance of echo.Echo"]);
    assert!(old.get("/readyz").await.contains(" 503 "));
    assert!(exchange(&old, "GET /qmesh/health", "", "").await.contains("NOT_SERVING"));
    expect(&host.run(&[&SAY[..], &["--node", "old"]].concat()).await, 0, &["hi"]);
    expect(&host.run(&["undrain", "old"]).await, 0, &["2 of 2 nodes"]);
    assert!(old.get("/readyz").await.contains(" 200 "));

    // Of two concurrent drains, at most one succeeds, and that one is in force.
    let drain = async |node| host.run(&["drain", node, "--node", node]).await.code == 0;
    let (is_old_drained, is_new_drained) = tokio::join!(drain("old"), drain("new"));
    let in_use = host.json(&["policy", "status"]).await["in_use"]["echo.Echo"].to_string();
    assert!(
        !(is_old_drained && in_use.contains("old") || is_new_drained && in_use.contains("new")),
        "{in_use}"
    );
    assert!(!(is_old_drained && is_new_drained));

    // A directory in the place of its file keeps a node from storing the policy.
    let stored = host.path().join(".qmesh/nodes/new/policy.json");
    fs::remove_file(&stored).and_then(|()| fs::create_dir(&stored)).unwrap();
    expect(
        &with_file(&host, "apply", "# Empty.").await,
        1,
        &["1 of 2 nodes", "new does not obey it: it cannot store"],
    );
    let is_reported = |report: &Value| names(&report["findings"], "kind").contains(&"policy".to_owned());
    host.eventually_with_code(&["doctor"], is_reported).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_change_succeeds_with_a_warning_after_most_nodes_have_died() {
    let host = Host::new();
    let serve = async |name| host.start(&["serve", "echo.Echo", "--name", name]).await;
    let nodes = [serve("a").await, serve("b").await, serve("c").await];
    host.eventually(&["policy", "status", "--node", "a"], |it| it["in_force"][2].is_string()).await;
    nodes[1..].iter().for_each(|node| node.signal("KILL"));
    host.eventually_with_code(&["policy", "status", "--node", "a"], |it| it["absent"][1].is_string()).await;
    expect(&with_file(&host, "apply", "# No rules.").await, 0, &["only a minority of the 3 known nodes"]);
    expect(&host.run(&["drain", "a", "--force"]).await, 0, &["only a minority"]);
}

#[tokio::test]
async fn waiting_for_a_canary_ends_with_an_exit_code() {
    let host = Host::new();
    let [_old, new] = two_versions(&host).await;
    let wait = ["canary", "status", "--wait", "--node", "old"];
    expect(&host.run(&wait).await, 1, &["no canary"]);
    let canary =
        "[service.\"echo.Echo\"]\ncanary = { version = \"2\", steps = [50], hold = \"1s\", tolerance = 20 }";
    expect(&with_file(&host, "apply", canary).await, 0, &[]);
    expect(&host.run(&[&wait[..], &["--timeout", "1s"]].concat()).await, 9, &["is still"]);

    let _load = host.start(&["load", "echo.Echo", "--rate", "200"]).await;
    expect(&host.run(&wait).await, 0, &["echo.Echo 2 is promoted, with 100% of the calls"]);

    // This version refuses every call.
    new.signal("TERM");
    assert_eq!(new.exited().await, 0);
    fs::write(host.path().join("rules"), "allow = [{ callers = [\"client/nobody\"], calls = [\"*\"] }]")
        .unwrap();
    let _bad = host.start(&["serve", "echo.Echo", "--service-version", "3", "--authorize", "rules"]).await;
    expect(&with_file(&host, "apply", canary.replace("\"2\"", "\"3\"")).await, 0, &[]);
    expect(&host.run(&wait).await, 8, &["echo.Echo 3 is aborted, with 0% of the calls: it fails more often"]);
    expect(&host.run(&["drain", "old"]).await, 1, &["old has the last instance"]);
}

#[tokio::test]
async fn a_pipeline_rolls_out_with_its_grant_until_it_is_revoked() {
    let host = Host::new();
    let _nodes = two_versions(&host).await;
    let run = async |line: &str| host.run(&line.split(' ').collect::<Vec<_>>()).await;
    expect(&run("ca grant ci").await, 2, &["--drain"]);
    expect(&run("ca grant ci --rollout echo.* --for 1h").await, 0, &["rollout echo.*"]);
    expect(&run("ca issue plain --client").await, 0, &[]);
    expect(&run("drain old --cert plain/plain.pem").await, 1, &["qmesh ca grant plain"]);
    for (line, code, text) in [
        ("drain old", 1, "lacks the right `drain`"),
        ("policy undo", 1, "lacks the right `policy`"),
        ("canary start echo.Ecko 2", 2, "echo.Echo"),
        ("canary start echo.Echo 2 --steps 50,5", 2, "rising percentages"),
        ("canary start echo.Echo 2 --steps 10,50 --deadline 1h", 0, "2 is running, with 10%"),
        ("canary pause", 0, "2 is paused, with 10%"),
        ("canary resume echo.Echo", 0, "2 is running"),
        ("canary abort", 0, "client/ci has aborted it; it still runs on new"),
        ("canary status --wait", 8, "was aborted"),
        ("canary promote", 1, "qmesh canary readmit echo.Echo 2"),
        ("canary readmit echo.Echo 2", 0, "2 is running, with 10%"),
        ("canary promote", 0, "2 is promoted, with 100%"),
    ] {
        expect(&run(&format!("{line} --cert ci/ci.pem")).await, code, &[text]);
    }
    expect(&run("ca revoke ci --client").await, 0, &[]);
    assert_ne!(run("canary abort echo.Echo --cert ci/ci.pem").await.code, 0);
    host.json(&["ca", "rotate"]).await;
    host.json(&["ca", "rotate", "--finish", "--force"]).await;
    expect(
        &run("policy status --dir .qmesh/authority").await,
        0,
        &["2 of 2", "client/ci promoted the canary 2"],
    );
}

#[tokio::test]
async fn apply_shows_its_diff_and_does_not_replace_the_unseen_file_of_another_author() {
    let host = Host::new();
    let _node = host.start(&["serve", "echo.Echo"]).await;
    expect(&with_file(&host, "apply", "# Ours.").await, 0, &["+# Ours."]);
    host.json(&["ca", "grant", "team", "--policy"]).await;
    let apply = async |file: &str, flags: &[&str]| {
        fs::write(host.path().join("theirs.toml"), file).unwrap();
        host.run(&[&["policy", "apply", "theirs.toml", "--cert", "team/team.pem"], flags].concat()).await
    };
    let seen = &host.json(&["policy", "status"]).await["number"].to_string();
    expect(&apply("# Theirs.", &[]).await, 1, &["-# Ours.", "the root CA has applied", seen]);
    expect(&apply("# Theirs.", &["--replaces", seen]).await, 0, &["by the root CA", "-# Ours. +# Theirs."]);
    expect(&apply("# Stale.", &["--replaces", seen]).await, 1, &["does not expect"]);
    expect(&host.run(&["policy", "undo"]).await, 1, &["client/team has applied"]);
    expect(&with_file(&host, "apply", "# Theirs.\n# Ours.").await, 0, &["by client/team", "+# Ours."]);
}

fn copy_root_key(host: &Host, to: &str) {
    let (own, copy) = (host.path().join(".qmesh/authority"), host.path().join(to));
    fs::create_dir(&copy).unwrap();
    for file in own.read_dir().unwrap().map(Result::unwrap).filter(|file| file.path().is_file()) {
        fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
}

#[tokio::test]
async fn a_fresh_copy_of_the_root_key_removes_a_denial_only_with_a_later_file() {
    let host = Host::new();
    let _node = host.start(&["serve", "echo.Echo"]).await;
    copy_root_key(&host, "fresh");
    fs::write(host.path().join("older.toml"), "# No rules.").unwrap();
    expect(&with_file(&host, "apply", "[[deny]]\ncallers = \"client/intern\"\ncalls = \"*\"").await, 0, &[]);
    let apply = async || host.run(&["policy", "apply", "older.toml", "--dir", "fresh"]).await;
    expect(&apply().await, 1, &["--replaces"]);
    // A CI job checks its file out anew.
    fs::write(host.path().join("older.toml"), "# No rules.").unwrap();
    expect(&apply().await, 0, &["-[[deny]]"]);
}

#[tokio::test]
async fn a_second_user_of_the_root_key_removes_no_denial_unseen() {
    let host = Host::new();
    let _node = host.start(&["serve", "echo.Echo"]).await;
    expect(&with_file(&host, "apply", "# The older file.").await, 0, &[]);
    copy_root_key(&host, "copy");
    fs::write(host.path().join("deny.toml"), "[[deny]]\ncallers = \"client/intern\"\ncalls = \"*\"").unwrap();
    host.json(&["policy", "apply", "deny.toml", "--dir", "copy"]).await;
    // This keeps a copy of the new file, but does not show it.
    host.run(&["doctor"]).await;
    expect(&host.run(&["policy", "apply", "policy.toml"]).await, 1, &["--replaces"]);
    // Its author may remove it.
    host.json(&["policy", "apply", "policy.toml", "--dir", "copy"]).await;
}

#[tokio::test]
async fn a_version_header_has_no_effect_on_a_service_that_the_policy_does_not_name() {
    let host = Host::new();
    let [old, _new] = two_versions(&host).await;
    let headers = "authorization: Bearer 5f1c0e7a9b3d4e2f8a6c\r\nqmesh-version: 2\r\n";
    let response =
        crate::console_rights::post(&old.summary["gateway"], "/echo.Echo/WhoAmI", headers, &json!({})).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}
