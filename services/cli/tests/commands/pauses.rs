//! With default settings, a pause of a few seconds is no failure.

use std::time::Duration;

use tokio::time::sleep;

use crate::host::{Host, names};

#[tokio::test]
async fn a_node_that_pauses_for_three_seconds_is_not_declared_dead() {
    let host = Host::new();
    let mut cellar = host.spawn(&["serve", "echo.Echo", "--name=cellar", "--log=info"]);
    let attic = host.start(&["serve", "clock.Clock", "--name=attic"]).await;
    cellar.wait_for_stderr("joined").await;
    host.json(&["call", "clock.Clock/Now", "--node=cellar"]).await;

    attic.signal("STOP");
    sleep(Duration::from_secs(3)).await;
    attic.signal("CONT");

    host.json(&["call", "clock.Clock/Now", "--node=cellar"]).await;
    assert_eq!(names(&host.json(&["nodes", "--node=cellar"]).await, "name"), ["attic", "cellar"]);
    cellar.signal("TERM");
    let log = cellar.exited().await.stderr;
    assert!(!log.contains("died"), "{log}");
}
