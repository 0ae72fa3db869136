//! Faults of the processes that use a store.

use std::time::Duration;

use tokio::time::sleep;

use super::Scene;

pub(super) async fn a_pause_and_a_kill_lose_nothing(mut scene: Scene) {
    let users = scene.start_with_users().await;
    scene.signal("STOP");
    sleep(Duration::from_millis(1200)).await;
    scene.signal("CONT");
    scene.check_after_kill(users).await;
}
