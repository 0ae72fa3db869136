//! SIGHUP: settings that are reloaded, and settings that need a restart.

use std::{
    os::unix::net::UnixDatagram,
    time::{Duration, SystemTime},
};

use qmesh::{Authority, IssueOptions, Outcome, PrivateKey, Reason, Role};
use qmesh_test_support::process::ProcessOutput;
use qmesh_tests::work::WorkClient;

use super::host::{GATEWAY, Host, WORKER};

fn rules(callers: &str) -> String {
    format!("[[allow]]\ncallers = [\"{callers}\"]\ncalls = [\"*\"]\n")
}

#[tokio::test]
async fn sighup_applies_changed_rules_and_says_what_needs_a_restart() {
    let host = Host::new("name = \"w\"\nauthorize = \"rules.toml\"\n");
    host.write("rules.toml", rules("node/first"));
    let mut worker = host.start(WORKER, &[], &[]).await;
    let first = host.client("first").await;
    assert_eq!(first.client::<WorkClient>().whoami().await.unwrap(), "w");

    host.write("rules.toml", rules("node/second"));
    host.write("qmesh.toml", "name = \"w\"\nauthorize = \"rules.toml\"\nzone = \"attic\"\nlog = \"info\"\n");
    worker.signal("HUP");
    worker.logs("the rules in rules.toml apply now").await;
    worker.logs("zone is attic in the settings; restart the program to apply it").await;
    worker.logs("the log shows info now").await;
    let second = host.client("second").await;
    assert_eq!(second.client::<WorkClient>().whoami().await.unwrap(), "w");
    // The channel that was open is closed, too.
    let refused = first.client::<WorkClient>().whoami().await.unwrap_err();
    assert_eq!((refused.outcome(), refused.reason()), (Outcome::NotExecuted, Reason::Refused), "{refused}");

    worker.signal("HUP");
    worker.logs("SIGHUP: no setting has changed").await;
    worker.signal("TERM");
    assert_eq!(worker.ended().await.code, 0);
}

#[tokio::test]
async fn a_change_of_the_programs_own_settings_needs_a_restart() {
    let table = "[gateway]\ngreeting = \"hello\"\nends = \"never\"\n";
    let host = Host::new(table);
    let mut gateway = host.start(GATEWAY, &[], &[]).await;
    host.write("qmesh.toml", format!("{}[others]\nport = 1\n", table.replace("hello", "good day")));
    gateway.signal("HUP");
    gateway.logs("gateway.greeting has changed; restart the program to apply it").await;
    gateway.signal("TERM");
    let ProcessOutput { code, stderr: log, .. } = gateway.ended().await;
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
        let line = worker.logs("all settings stay as they are").await;
        assert!(line.contains(message), "{line}");
    }
    std::fs::remove_file(host.path().join("qmesh.toml")).unwrap();
    worker.signal("HUP");
    let line = worker.logs("all settings stay as they are").await;
    assert!(line.contains("qmesh.toml is gone"), "{line}");
    let client = host.client("client").await;
    client.client::<WorkClient>().whoami().await.unwrap();
}

#[tokio::test]
async fn sighup_takes_over_a_renewed_certificate() {
    let host = Host::new("cert = \"w.pem\"\n");
    let authority = Authority::init(&host.path().join("authority"), "home").unwrap();
    let mut order = IssueOptions::new("w", Role::Node);
    order.key = Some(PrivateKey::generate().unwrap());
    order.not_after = SystemTime::now() + Duration::from_hours(24 * 30);
    authority.issue_with(&order).unwrap().write(host.path()).unwrap();
    let mut worker = host.start(WORKER, &[], &[]).await;
    // Renew twice, because the node's hourly check runs just after the start and may find the first renewal
    // before the signal.
    let mut said = Vec::new();
    for _ in 0..2 {
        order.not_after += Duration::from_hours(24);
        authority.issue_with(&order).unwrap().write(host.path()).unwrap();
        worker.signal("HUP");
        said.push(worker.logs("SIGHUP: ").await);
    }
    assert!(said.iter().any(|line| line.contains("the new certificate applies now")), "{said:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_manager_is_notified_of_each_step() {
    let host = Host::new("");
    let path = host.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let hear = || qmesh_test_support::service_manager::hear(&manager).unwrap();
    let worker = host.start(WORKER, &[], &[("NOTIFY_SOCKET", path.to_str().unwrap())]).await;
    assert_eq!(hear(), "READY=1\n");
    worker.signal("HUP");
    let reloading = hear();
    assert!(reloading.starts_with("RELOADING=1\nMONOTONIC_USEC="), "{reloading}");
    assert_eq!(hear(), "READY=1\n");
    worker.signal("TERM");
    assert_eq!(hear(), "STOPPING=1\n");
    assert_eq!(worker.ended().await.code, 0);
}
