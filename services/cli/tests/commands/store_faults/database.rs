//! Settings and faults of a PostgreSQL server that must cost the users nothing but time.

use std::time::Duration;

use qmesh_test_support::{process::STEP_TIMEOUT, wait::eventually};
use tokio::time::sleep;

use super::Scene;

pub(super) async fn strict_defaults_locks_and_cancels_fail_no_call_of_a_restricted_role(mut scene: Scene) {
    let (_, recipe) =
        include_str!("../../../../../docs/operate/postgres.md").rsplit_once("```sql\n").unwrap();
    scene.database().sql(&format!(
        "CREATE ROLE mail LOGIN; REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC; {}
         ALTER ROLE mail SET default_transaction_isolation = serializable;
         ALTER ROLE mail SET statement_timeout = '200ms';
         ALTER ROLE mail SET lock_timeout = '1ms';
         ALTER ROLE mail SET idle_in_transaction_session_timeout = '1ms';
         ALTER ROLE mail SET idle_session_timeout = '500ms'",
        recipe.split_once("```").unwrap().0
    ));
    scene.connect_to(&format!("{} user=mail", scene.database().url()));
    let mut users = scene.start_with_users().await;
    for signal in ["pg_cancel_backend", "pg_terminate_backend"] {
        let signal = format!("SELECT {signal}(pid) FROM pg_stat_activity WHERE usename = 'mail'");
        scene
            .database()
            .sql(&format!("LOCK qmesh_entities, qmesh_mailboxes; SELECT pg_sleep(0.5); {signal}"));
        users.progress().await;
        for _ in 0..3 {
            scene.database().sql(&signal);
            users.progress().await;
        }
    }
    scene.check_after_kill(users).await;
}

pub(super) async fn a_restart_and_a_promotion_fail_no_call(mut scene: Scene) {
    let standby = scene.database().standby();
    scene.database().configure("synchronous_standby_names = '*'\nclient_min_messages = error");
    standby.sql("ALTER SYSTEM SET wal_retrieve_retry_interval = '100ms'");
    standby.sql("SELECT pg_reload_conf()");
    if !scene.is_pooled() {
        scene.connect_to(&format!("{} host={}", scene.database().url(), standby.folder().display()));
    }
    let mut users = scene.start_with_users().await;
    let primary = scene.database();
    primary.restart();
    users.progress().await;

    // The old primary now reports success for cancelled commits, which the new one will never have.
    standby.promote();
    let waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    eventually(STEP_TIMEOUT, "each user waits for the standby", async || {
        primary.query(&format!("SELECT count(*) >= 4 {waiting}")) == "t"
    })
    .await;
    primary.sql(&format!("SELECT pg_cancel_backend(pid) {waiting}"));
    sleep(Duration::from_millis(300)).await;
    primary.crash();
    scene.connect_to(&standby.url());
    scene.check_after_kill(users).await;
}
