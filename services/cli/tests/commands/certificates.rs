//! The renewal of client certificates, `qmesh ca list`, and `qmesh ca rotate`.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};

use qmesh::{
    Authority, Identity,
    diagnostics::ControlClient,
    identity::{IssueOptions, Role},
};
use qmesh_test_support::files::move_file;
use serde_json::{Value, json};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{
    host::{Host, names},
    joining::{attic_with_authority, ca_host, invite},
};

const DAY: Duration = Duration::from_hours(24);

/// Creates a host with the files of the client `ops`, whose certificate is `age` of `lifetime` days old.
fn aged_client(ca_host: &Host, age: u32, lifetime: u32) -> Host {
    let (host, mut options) = (Host::new(), IssueOptions::new("ops", Role::Client));
    options.not_before = SystemTime::now() - age * DAY;
    options.not_after = options.not_before + lifetime * DAY;
    let authority = Authority::open(&ca_host.path().join(".qmesh/authority")).unwrap();
    authority.issue_with(&options).unwrap().write(host.path()).unwrap();
    host
}

/// The options for a certificate of the client `ops` that is valid from tomorrow.
fn postdated() -> IssueOptions {
    let mut options = IssueOptions::new("ops", Role::Client);
    options.not_before += DAY;
    options.not_after += DAY;
    options
}

fn identity(client: &Host) -> Identity {
    let [certificate, key, roots] =
        ["ops.pem", "ops.key.pem", "authority.pem"].map(|file| client.path().join(file));
    Identity::pem_files(certificate, key, roots).unwrap()
}

fn is_fresh(client: &Host) -> bool {
    identity(client).client_credentials("ops").unwrap().expires_at() > SystemTime::now() + 89 * DAY
}

/// Runs a command that must fail, and checks its error message.
async fn assert_refused(host: &Host, args: &[&str], expected: &str) {
    let run = host.run(args).await;
    let said = run.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(run.code == 1 && said.contains(expected), "{args:?}: {run:?}");
}

/// Summarizes the output of `qmesh ca list`.
fn issued(listed: &Value) -> Vec<String> {
    let line = |entry: &Value| {
        let field = |name: &str| entry[name].as_str().unwrap_or("root").to_owned();
        format!("{}/{} by {}: {}", field("role"), field("name"), field("issued_by"), field("state"))
    };
    listed["issued"].as_array().unwrap().iter().map(line).collect()
}

#[tokio::test]
async fn a_future_certificate_is_renewed_only_if_its_record_shows_a_fast_clock() {
    let (ca_host, cellar) = ca_host().await;
    let client = Host::new();
    let dir = ca_host.path().join(".qmesh/authority");
    let issued = Authority::open(&dir).unwrap().issue_with(&postdated()).unwrap();
    issued.write(client.path()).unwrap();
    let health = ["health", "--cert", "ops.pem", "--node", cellar.url()];
    let run = client.run(&health).await;
    assert!(run.code != 0 && run.stderr.contains("was not renewed"), "{run:?}");

    // The CA of cc31c7e8 leaves such a record if its clock is a day ahead.
    let record = dir.join(format!("issued/ops.{}.pem", issued.credentials().unwrap().id()));
    fs::File::open(record).unwrap().set_modified(SystemTime::now() + DAY).unwrap();
    let run = client.run(&health).await;
    assert!(run.code == 0 && run.stderr.is_empty(), "{run:?}");

    // The renewal has replaced the record. This client did not receive the response.
    let unaware = Host::new();
    issued.write(unaware.path()).unwrap();
    let run = unaware.run(&health).await;
    assert!(run.code == 0 && run.stderr.is_empty(), "{run:?}");
}

#[tokio::test]
async fn a_future_certificate_is_renewed_if_the_fast_clock_has_also_dated_its_successor() {
    let (ca_host, cellar) = ca_host().await;
    let dir = ca_host.path().join(".qmesh/authority");
    let authority = Authority::open(&dir).unwrap();
    let (client, issued) = (Host::new(), authority.issue_with(&postdated()).unwrap());
    issued.write(client.path()).unwrap();
    let mut successor = postdated();
    successor.key = Some(issued.key().clone());
    authority.issue_with(&successor).unwrap();
    let health = ["health", "--cert", "ops.pem", "--node", cellar.url()];
    let run = client.run(&health).await;
    assert!(run.code != 0 && run.stderr.contains("was not renewed"), "{run:?}");

    let record = dir.join(format!("issued/ops.{}.pem", issued.credentials().unwrap().id()));
    fs::File::open(record).unwrap().set_modified(SystemTime::now() + DAY).unwrap();
    let run = client.run(&health).await;
    assert!(run.code == 0 && run.stderr.is_empty(), "{run:?}");
}

#[tokio::test]
async fn the_record_of_a_future_certificates_key_keeps_its_own_limits() {
    let (ca_host, cellar) = ca_host().await;
    let authority = Authority::open(&ca_host.path().join(".qmesh/authority")).unwrap();
    let (client, issued) = (Host::new(), authority.issue_with(&postdated()).unwrap());
    issued.write(client.path()).unwrap();
    let assert_not_renewed = async |expected: &str| {
        let run = client.run(&["health", "--cert", "ops.pem", "--node", cellar.url()]).await;
        assert!(run.code == 3 && run.stderr.contains(expected), "{run:?}");
    };

    let mut later = IssueOptions::new("ops", Role::Client);
    later.key = Some(issued.key().clone());
    later.not_after = SystemTime::now() + DAY;
    authority.issue_with(&later).unwrap();
    assert_not_renewed("issued for a limited time").await;

    later.not_after = SystemTime::now() + 90 * DAY;
    authority.issue_with(&later).unwrap();
    ca_host.json(&["ca", "revoke", "ops", "--client"]).await;
    assert_not_renewed("revoked").await;
}

#[tokio::test]
async fn a_future_certificate_of_another_ca_or_role_gains_nothing_from_a_record() {
    let (ca_host, cellar) = ca_host().await;
    let authority = Authority::open(&ca_host.path().join(".qmesh/authority")).unwrap();
    let foreign = Authority::init(&ca_host.path().join("foreign"), "home").unwrap();
    for (issuer, recorded_role) in [(&foreign, Role::Client), (&authority, Role::Node)] {
        let (client, issued) = (Host::new(), issuer.issue_with(&postdated()).unwrap());
        issued.write(client.path()).unwrap();
        let roots = [authority.certificate_pem(), foreign.certificate_pem()].concat();
        fs::write(client.path().join("authority.pem"), roots).unwrap();
        let mut recorded = IssueOptions::new("ops", recorded_role);
        recorded.key = Some(issued.key().clone());
        authority.issue_with(&recorded).unwrap();

        let run = client.run(&["health", "--cert", "ops.pem", "--node", cellar.url()]).await;
        assert!(run.code == 3 && run.stderr.contains("the mesh refused this host"), "{run:?}");
    }
}

#[tokio::test]
async fn commands_and_library_clients_renew_through_any_node_even_after_the_expiry() {
    let ((ca_host, cellar), attic) = (ca_host().await, Host::new());
    attic.json(&["join", &invite(&ca_host, &["attic"]).await]).await;
    let node = attic.start(&["serve", "clock.Clock"]).await;
    ca_host.eventually(&["nodes"], |nodes| names(nodes, "name") == ["attic", "cellar"]).await;
    for age in [50, 95] {
        let client = aged_client(&ca_host, age, 90);
        let health = ["health", "--cert", "ops.pem", "--node", node.url()];
        let runs = tokio::join!(client.run(&health), client.run(&health), client.run(&health));
        for run in <[_; 3]>::from(runs) {
            assert!(run.code == 0 && run.stderr.is_empty(), "{age}: {run:?}");
        }
        assert!(is_fresh(&client), "{age}");

        let client = aged_client(&ca_host, age, 90);
        let address = cellar.url().parse().unwrap();
        ControlClient::connect(&address, &identity(&client), "ops").await.unwrap().close().await;
        assert!(is_fresh(&client), "{age}");
    }
}

#[tokio::test]
async fn a_client_that_cannot_renew_is_warned_and_later_told_when_its_certificate_expired() {
    let (ca_host, cellar) = ca_host().await;
    let health = ["health", "--cert", "ops.pem", "--node", cellar.url()];
    // A mounted secret consists of symlinks, which are never replaced.
    let mounted = |age| {
        let client = aged_client(&ca_host, age, 90);
        move_file(client.path().join("ops.pem"), client.path().join("data"));
        symlink("data", client.path().join("ops.pem")).unwrap();
        client
    };
    let run = mounted(50).run(&health).await;
    assert!(run.code == 0 && run.stderr.is_empty(), "{run:?}");
    let revoked = aged_client(&ca_host, 95, 90);
    for (client, code, expected) in [
        (mounted(85), 0, ["expires in 4 days", "read-only"]),
        (mounted(95), 3, ["expired at 2", "read-only"]),
        (aged_client(&ca_host, 125, 90), 3, ["expired at 2", "qmesh ca invite ops --client"]),
        (aged_client(&ca_host, 8, 7), 3, ["expired at 2", "issued for a limited time"]),
    ] {
        let run = client.run(&health).await;
        let said = run.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(run.code == code && expected.iter().all(|text| said.contains(text)), "{run:?}");
        assert!(!said.contains("clock") && !is_fresh(&client), "{run:?}");
    }
    let unaware = mounted(1);
    ca_host.json(&["ca", "rotate"]).await;
    let run = unaware.run(&health).await;
    assert!(run.code == 0 && run.stderr.contains("an authority that is being replaced"), "{run:?}");
    ca_host.json(&["ca", "revoke", "ops", "--client"]).await;
    let run = revoked.run(&health).await;
    assert!(run.code == 3 && !is_fresh(&revoked), "{run:?}");
}

#[tokio::test]
async fn http_probes_need_no_certificate_and_report_a_node_that_is_shut_out() {
    let ((ca_host, cellar), attic) = (ca_host().await, Host::new());
    let mut options = IssueOptions::new("attic", Role::Node);
    (options.not_before, options.not_after) = (SystemTime::now() - 215 * DAY, SystemTime::now() - 125 * DAY);
    let authority = Authority::open(&ca_host.path().join(".qmesh/authority")).unwrap();
    authority.issue_with(&options).unwrap().write(attic.path()).unwrap();
    let healthy = ca_host.start(&["serve", "clock.Clock", "--metrics", "0"]).await;
    let expired = attic
        .start(&["serve", "clock.Clock", "--cert", "attic.pem", "--seed", cellar.url(), "--metrics", "0"])
        .await;
    for (node, path, status) in [
        (&healthy, "/readyz", 200),
        (&healthy, "/livez", 200),
        (&expired, "/readyz", 503),
        (&expired, "/livez", 200),
    ] {
        let answered = async {
            while !node.get(path).await.starts_with(&format!("HTTP/1.1 {status}")) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(60), answered).await.unwrap_or_else(|_| panic!("{path}: no {status}"));
    }
}

#[tokio::test]
async fn the_list_covers_running_issuers_and_revoking_an_unknown_name_warns() {
    let ((ca_host, _cellar), loft) = (ca_host().await, Host::new());
    let attic = attic_with_authority(&ca_host).await;
    let gaps = ca_host.json(&["ca", "list"]).await["gaps"].clone();
    assert_eq!(gaps, json!(["the authority on attic is not running, so what it has issued is unknown"]));
    let _node = attic.start(&["serve", "clock.Clock"]).await;
    loft.json(&["join", &invite(&attic, &["loft", "--client"]).await]).await;
    ca_host.eventually(&["ca", "list"], |listed| listed["gaps"] == json!([])).await;
    for (name, advice) in [("atic", "did you mean attic?"), ("loft", "add --client")] {
        let run = ca_host.run(&["ca", "revoke", name]).await;
        assert!(run.code == 0 && run.stderr.contains("no certificate of a node"), "{run:?}");
        assert!(run.stderr.split_whitespace().collect::<Vec<_>>().join(" ").contains(advice), "{run:?}");
    }
    let run = ca_host.run(&["ca", "revoke", "loft", "--client"]).await;
    assert!(run.code == 0 && run.stderr.is_empty(), "{run:?}");
    let expected = [
        "authority/attic by root: valid",
        "node/attic by root: valid",
        "node/cellar by root: valid",
        "client/loft by attic: revoked",
    ];
    assert_eq!(issued(&ca_host.json(&["ca", "list"]).await), expected);
}

#[tokio::test]
async fn a_replacement_waits_for_members_that_are_away_and_shuts_out_the_rest() {
    let ((ca_host, cellar), attic, lost) = (ca_host().await, Host::new(), Host::new());
    let token = invite(&ca_host, &["attic"]).await;
    attic.json(&["join", &token]).await;
    lost.json(&["join", &invite(&ca_host, &["lost", "--client"]).await]).await;
    let client = aged_client(&ca_host, 1, 90);
    let lagging = |report: &Value| report["lagging"].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(lagging(&ca_host.json(&["ca", "rotate"]).await), ["client/lost", "client/ops", "node/attic"]);
    let early = ca_host.run(&["ca", "rotate", "--finish"]).await;
    assert!(early.code == 1 && early.stderr.contains("node/attic: start the node"), "{early:?}");
    let is_reported = |report: &Value| names(&report["findings"], "kind").contains(&"rotation".to_owned());
    ca_host.eventually_with_code(&["doctor"], is_reported).await;

    let nodes = ["nodes", "--cert", "ops.pem", "--node", cellar.url()];
    client.json(&nodes).await;
    let _node = attic.start(&["serve", "clock.Clock"]).await;
    ca_host.eventually(&["ca", "rotate"], |report| lagging(report) == ["client/lost"]).await;
    assert_eq!(ca_host.json(&["ca", "rotate", "--finish", "--force"]).await["lagging"], json!({}));
    assert_eq!(names(&client.json(&nodes).await, "name"), ["attic", "cellar"]);
    assert_eq!(identity(&client).client_credentials("ops").unwrap().authority_ids().len(), 1);
    ca_host.eventually_with_code(&["doctor"], |report| !is_reported(report)).await;
    // A program may pass its old token on every start.
    attic.json(&["join", &token]).await;

    let nodes = ["nodes", "--node", cellar.url()];
    assert_eq!(lost.run(&nodes).await.code, 3);
    assert!(issued(&ca_host.json(&["ca", "list"]).await).contains(&"client/lost by root: untrusted".into()));
    let token = invite(&ca_host, &["lost", "--client"]).await;
    let refused = lost.run(&["join", &token]).await;
    assert!(refused.stderr.contains("if the mesh has replaced its authority"), "{refused:?}");
    fs::remove_dir_all(lost.path().join(".qmesh/authority")).unwrap();
    lost.json(&["join", &token]).await;
    lost.json(&nodes).await;
}

#[tokio::test]
async fn an_interrupted_rotation_resumes_after_a_node_has_spread_the_new_root() {
    let host = Host::new();
    host.json(&["ca", "init", "--mesh", "home"]).await;
    let dir = host.path().join(".qmesh/authority");
    let (key, saved) = (dir.join("authority.key.pem"), host.path().join("saved"));
    fs::copy(&key, &saved).unwrap();
    let list = Authority::open(&dir).unwrap().begin_replacement().unwrap();
    // Undo the last step.
    move_file(&key, dir.join("successor.key.pem"));
    move_file(&saved, &key);
    let _cellar = host.start(&["serve", "echo.Echo", "--name", "cellar"]).await;
    assert_refused(&host, &["ca", "revoke", "attic"], "resume it first").await;
    let resumed = host.json(&["ca", "rotate"]).await;
    assert_eq!(resumed["authority"], list.authority().to_string());
    assert_eq!(resumed["lagging"], json!({}));
    host.json(&["ca", "rotate", "--finish"]).await;
}

#[test]
fn openssl_accepts_a_moved_intermediate_ca_under_the_previous_root() {
    let host = Host::new();
    let mut root = Authority::init(&host.path().join("authority"), "home").unwrap();
    for attic in ["first", "second"] {
        fs::write(host.path().join("previous.pem"), root.certificate_pem()).unwrap();
        root.begin_replacement().unwrap();
        root.finish_replacement().unwrap();
        root = root.current();
        let issued =
            root.delegate(attic, &host.path().join(attic)).unwrap().issue("loft", Role::Node).unwrap();
        fs::write(host.path().join("chain.pem"), issued.certificate_pem()).unwrap();
        let verify = ["verify", "-CAfile", "previous.pem", "-untrusted", "chain.pem", "chain.pem"];
        let verified = Command::new("openssl").args(verify).current_dir(host.path()).output().unwrap();
        assert!(verified.status.success(), "{attic}: {verified:?}");
    }
}

#[tokio::test]
async fn an_older_root_reports_its_path_length_and_ignoring_its_gaps_still_checks_known_members() {
    let host = Host::new();
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/support/identity/revoking");
    let dir = host.path().join(".qmesh/authority");
    fs::create_dir_all(&dir).unwrap();
    for file in ["authority.pem", "authority.key.pem"] {
        fs::copy(stored.join(file), dir.join(file)).unwrap();
        fs::set_permissions(dir.join(file), fs::Permissions::from_mode(0o600)).unwrap();
    }
    let cellar = host.start(&["serve", "echo.Echo", "--name", "cellar"]).await;
    // This certificate has expired, but can still be renewed.
    let away = aged_client(&host, 95, 90);
    assert_refused(&host, &["ca", "rotate"], "will reject all nodes").await;
    host.json(&["ca", "rotate", "--force"]).await;
    let finish = ["ca", "rotate", "--finish", "--ignore-gaps"];
    assert_refused(&host, &finish, "client/ops").await;
    away.json(&["nodes", "--cert", "ops.pem", "--node", cellar.url()]).await;
    assert_refused(&host, &["ca", "rotate", "--finish"], "--ignore-gaps").await;
    host.json(&finish).await;
}

#[tokio::test]
async fn force_does_not_shut_out_a_running_node() {
    let ((ca_host, cellar), attic) = (ca_host().await, Host::new());
    let root = Authority::open(&ca_host.path().join(".qmesh/authority")).unwrap();
    let [certificate, ..] = root.issue("attic", Role::Node).unwrap().write(attic.path()).unwrap();
    move_file(&certificate, attic.path().join("data"));
    symlink("data", &certificate).unwrap();
    let _node = attic.start(&["serve", "clock.Clock", "--cert", "attic.pem", "--seed", cellar.url()]).await;
    ca_host.eventually(&["nodes"], |nodes| names(nodes, "name") == ["attic", "cellar"]).await;
    root.begin_replacement().unwrap();
    assert_refused(&ca_host, &["ca", "rotate", "--finish", "--force"], "node/attic").await;
}

#[tokio::test]
async fn a_rotation_does_not_begin_while_a_gossip_record_is_too_full() {
    let (ca_host, cellar) = ca_host().await;
    let root = Authority::open(&ca_host.path().join(".qmesh/authority")).unwrap();
    let address = cellar.url().parse().unwrap();
    let mut client = ControlClient::connect(&address, &Identity::issued_by(&root), "ops").await.unwrap();
    let spare = client.certificates().await.unwrap()["cellar"].as_ref().unwrap().spare_record_bytes;
    let start = async |name: &str, left: usize| {
        let zone = "z".repeat(spare - left);
        let node = ca_host.start(&["serve", "echo.Echo", "--name", name, "--zone", &zone]).await;
        ca_host.eventually(&["nodes"], |nodes| names(nodes, "name").contains(&name.to_owned())).await;
        node
    };
    let _fitting = start("garage", root.replacement_chain_growth().unwrap() + 32).await;
    let _full = start("pantry", 200).await;
    assert_refused(&ca_host, &["ca", "rotate", "--force"], "node/pantry: its gossip record has").await;
    assert!(!root.current().is_replacing());
    ca_host.json(&["ca", "revoke", "pantry", "--node", cellar.url()]).await;
    let rotated = ca_host.json(&["ca", "rotate", "--node", cellar.url()]).await;
    assert_eq!(rotated["lagging"], json!({}));
}

#[test]
fn a_member_with_only_the_old_root_reloads_the_stored_list_of_the_new_one() {
    let host = Host::new();
    let [old, foreign] =
        ["old", "foreign"].map(|dir| Authority::init(&host.path().join(dir), "home").unwrap());
    let member = old.issue("member", Role::Node).unwrap().credentials().unwrap();
    old.begin_replacement().unwrap();
    let (list, data) = (old.current().revoke("lost", Role::Node).unwrap(), host.path().join("data"));
    member.store_revocations(&list, &data).unwrap();
    let other = foreign.begin_replacement().unwrap();
    fs::write(data.join(format!("revoked-{}.txt", other.authority())), other.text()).unwrap();
    let stored: Vec<_> = member.stored_revocations(&data).into_iter().map(Result::unwrap).collect();
    assert_eq!(stored, [list]);
}

#[tokio::test]
async fn the_session_of_a_client_that_has_renewed_outlives_the_old_root() {
    let (ca_host, cellar) = ca_host().await;
    let (files, address) = (aged_client(&ca_host, 1, 90), cellar.url().parse().unwrap());
    ca_host.json(&["ca", "rotate"]).await;
    let mut client = ControlClient::connect(&address, &identity(&files), "ops").await.unwrap();
    client.nodes().await.unwrap();
    ca_host.json(&["ca", "rotate", "--finish"]).await;
    let said = client.call("echo.Echo", "Say", json!({"text": "hello"}), Duration::from_secs(10)).await;
    said.unwrap().unwrap();
}

#[tokio::test]
async fn idle_connections_do_not_block_a_probe() {
    let node_host = Host::new();
    let node = node_host.start(&["serve", "clock.Clock", "--metrics", "0"]).await;
    let url = node.summary["metrics"].as_str().unwrap();
    let address = url.strip_prefix("http://").unwrap().strip_suffix("/metrics").unwrap();
    let mut idle = Vec::new();
    // Without eviction, each 16 connections would hold all slots for 5 s.
    for _ in 0..112 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    let response = timeout(Duration::from_secs(20), node.get("/livez")).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    drop(idle);
}
