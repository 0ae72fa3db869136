//! SIGHUP: settings that are reloaded, and settings that need a restart.

use std::{
    os::unix::net::UnixDatagram,
    time::{Duration, SystemTime},
};

use qmesh::{
    Authority, Outcome, Reason,
    identity::{IssueOptions, PrivateKey, Role},
};
use qmesh_test_support::process::ProcessOutput;
use qmesh_tests::work::WorkClient;

use super::host::{GATEWAY, Host, WORKER};

fn rules(callers: &str) -> String {
    format!("[[allow]]\ncallers = [\"{callers}\"]\ncalls = [\"*\"]\n")
}

#[tokio::test]
async fn sighup_applies_changed_rules_and_reports_settings_that_need_a_restart() {
    // A `Host` is a temporary directory with this settings file, in which the programs run.
    let host = Host::new("name = \"w\"\nauthorize = \"rules.toml\"\n");
    host.write("rules.toml", rules("node/first"));
    let mut worker = host.start(WORKER, &[], &[]).await;
    let first = host.client("first").await;
    assert_eq!(first.client::<WorkClient>().whoami().await.unwrap(), "w");

    host.write("rules.toml", rules("node/second"));
    host.write("qmesh.toml", "name = \"w\"\nauthorize = \"rules.toml\"\nzone = \"attic\"\nlog = \"info\"\n");
    worker.signal("HUP");
    worker.wait_for_stderr("the rules in rules.toml apply now").await;
    worker.wait_for_stderr("zone is attic in the settings; restart the program to apply it").await;
    worker.wait_for_stderr("the log shows info now").await;
    let second = host.client("second").await;
    assert_eq!(second.client::<WorkClient>().whoami().await.unwrap(), "w");
    // The new rules also apply to the channel that is already open.
    let refused = first.client::<WorkClient>().whoami().await.unwrap_err();
    assert_eq!((refused.outcome(), refused.reason()), (Outcome::NotExecuted, Reason::Refused), "{refused}");

    worker.signal("HUP");
    worker.wait_for_stderr("SIGHUP: no setting has changed").await;
    worker.signal("TERM");
    // `exited` waits for the process to exit, and returns its exit code and output.
    assert_eq!(worker.exited().await.code, 0);
}

#[tokio::test]
async fn a_change_of_the_programs_own_settings_needs_a_restart() {
    let table = "[gateway]\ngreeting = \"hello\"\nends = \"never\"\n";
    let host = Host::new(table);
    let mut gateway = host.start(GATEWAY, &[], &[]).await;
    host.write("qmesh.toml", format!("{}[others]\nport = 1\n", table.replace("hello", "good day")));
    gateway.signal("HUP");
    gateway.wait_for_stderr("gateway.greeting has changed; restart the program to apply it").await;
    gateway.signal("TERM");
    let ProcessOutput { code, stderr: log, .. } = gateway.exited().await;
    assert!(code == 0 && !log.contains("others"), "{log}");
}

#[tokio::test]
async fn wrong_settings_change_nothing() {
    let host = Host::new("authorize = \"rules.toml\"\n");
    host.write("rules.toml", rules("*"));
    let mut worker = host.start(WORKER, &[], &[]).await;
    for (file, text, message) in [
        ("rules.toml", "[[alow]]\n", "the rules in rules.toml are wrong"),
        ("qmesh.toml", "authorise = \"rules.toml\"\n", "did you mean authorize?"),
    ] {
        host.write(file, text);
        worker.signal("HUP");
        let line = worker.wait_for_stderr("all settings stay as they are").await;
        assert!(line.contains(message), "{line}");
    }
    std::fs::remove_file(host.path().join("qmesh.toml")).unwrap();
    worker.signal("HUP");
    let line = worker.wait_for_stderr("all settings stay as they are").await;
    assert!(line.contains("qmesh.toml is gone"), "{line}");
    let client = host.client("client").await;
    client.client::<WorkClient>().whoami().await.unwrap();
}

#[tokio::test]
async fn sighup_loads_a_renewed_certificate() {
    let host = Host::new("cert = \"w.pem\"\n");
    let authority = Authority::init(&host.path().join("authority"), "home").unwrap();
    let mut options = IssueOptions::new("w", Role::Node);
    options.key = Some(PrivateKey::generate().unwrap());
    options.not_after = SystemTime::now() + Duration::from_hours(24 * 30);
    authority.issue_with(&options).unwrap().write(host.path()).unwrap();
    let mut worker = host.start(WORKER, &[], &[]).await;
    // Renew twice, because the node also polls its files and may find the first renewal before the signal.
    let mut lines = Vec::new();
    for _ in 0..2 {
        options.not_after += Duration::from_hours(24);
        authority.issue_with(&options).unwrap().write(host.path()).unwrap();
        worker.signal("HUP");
        lines.push(worker.wait_for_stderr("SIGHUP: ").await);
    }
    assert!(lines.iter().any(|line| line.contains("the new certificate applies now")), "{lines:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_manager_is_notified_of_each_step() {
    let host = Host::new("");
    let path = host.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let notification = || qmesh_test_support::service_manager::next_notification(&manager).unwrap();
    let worker = host.start(WORKER, &[], &[("NOTIFY_SOCKET", path.to_str().unwrap())]).await;
    assert_eq!(notification(), "READY=1\n");
    worker.signal("HUP");
    let reloading = notification();
    assert!(reloading.starts_with("RELOADING=1\nMONOTONIC_USEC="), "{reloading}");
    assert_eq!(notification(), "READY=1\n");
    worker.signal("TERM");
    assert_eq!(notification(), "STOPPING=1\n");
    assert_eq!(worker.exited().await.code, 0);
}
