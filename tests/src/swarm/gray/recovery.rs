//! The recovery check: after a repair, every instance and every key responds, and the responses have current
//! state.

use qmesh::{ServiceClient as _, testing::Mesh};

use super::{
    load::{ACCOUNTS, Payment},
    scenario::Scenario,
    service::StockClient,
};
use crate::accounts::{AccountClient, Store};

/// Returns the first violation of each kind, since one cause produces many.
pub(super) async fn check(
    mesh: &Mesh,
    scenario: &Scenario,
    store: &Store,
    payments: &[Payment],
) -> Vec<String> {
    let lost = payments.iter().find(|paid| !store.receipts(&paid.account).contains(&paid.receipt));
    let lost = lost.map(|paid| format!("an acknowledged write is lost: {paid:?}"));
    let violations = [lost, check_instances(mesh, scenario).await.err(), check_keys(mesh, store).await.err()];
    violations.into_iter().flatten().map(|rule| format!("recovery: {rule}")).collect()
}

async fn check_instances(mesh: &Mesh, scenario: &Scenario) -> Result<(), String> {
    for caller in 0..mesh.len() {
        for instance in scenario.instances.iter().map(|number| mesh.site(*number)) {
            // `level` is the test service's idempotent method.
            let level = mesh.client::<StockClient>(caller).at(instance.name()).level(1_u64).await;
            level.map_err(|error| format!("{} does not answer node {caller}: {error}", instance.name()))?;
        }
    }
    Ok(())
}

async fn check_keys(mesh: &Mesh, store: &Store) -> Result<(), String> {
    for caller in 0..mesh.len() {
        for key in (0..ACCOUNTS).map(|key| key.to_string()) {
            // Read the store before and after the call, because a write whose caller timed out may still be
            // in flight.
            let stored = store.receipts(&key).len();
            let count = mesh.client::<AccountClient>(caller).by_key(&key).count().await;
            let count =
                count.map_err(|failure| format!("key {key} does not answer node {caller}: {failure}"))?;
            if !(stored..=store.receipts(&key).len()).contains(&count) {
                return Err(format!(
                    "key {key} answers node {caller} with {count} receipts, and {stored} are stored"
                ));
            }
        }
    }
    Ok(())
}
