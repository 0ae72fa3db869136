//! Finds runs by their attributes, status, version and time.

use qmesh::durable::Find as _;
use qmesh_workflows::{Flow, RunStatus, Stop};
use serde_json::{Value, json};

use crate::fixture::{MAIN, Site, blocked, end, simulate, until};

async fn order(flow: &mut Flow, customer: u32) -> Result<String, Stop> {
    flow.set_attribute("customer", customer);
    flow.set_attribute("stage", "open");
    flow.signal::<()>("go").await?;
    flow.set_attribute("stage", "closed");
    Ok("done".to_owned())
}

/// The ids of the runs that match, joined.
async fn search(site: &Site, filter: &Value) -> String {
    let found = site.admin("workflow.test.Main", "search", &json!({"filter": filter}).to_string()).await;
    let found: Value = serde_json::from_str(&found).unwrap();
    found["runs"].as_array().unwrap().iter().map(|run| run["id"].as_str().unwrap()).collect()
}

#[test]
fn runs_are_found_by_what_they_have_stored() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(order)).await;
        let first = site.start("a", 1).await;
        site.start("b", 2).await;
        site.deploy(|| MAIN.server(order).version(2)).await;
        let started_ms = until(&site.start("c", 1).await, RunStatus::Waiting).await.started_ms;
        first.signal("typo", &()).await.unwrap();
        first.signal("go", &()).await.unwrap();
        assert_eq!(end(&first).await, "done");

        assert_eq!(first.status().await.unwrap().attributes["stage"], "closed");
        assert_eq!(first.client().find("attribute", "customer=1").page(9).await.unwrap(), ["a", "c"]);
        assert_eq!(first.client().find("attribute", "stage=open").page(9).await.unwrap(), ["b", "c"]);
        for (filter, ids) in [
            (json!({}), "abc"),
            (json!({"attributes": {"customer": "1", "stage": "open"}}), "c"),
            (json!({"attributes": {"customer": "1"}, "statuses": ["completed"]}), "a"),
            (json!({"attributes": {"customer": "3"}}), ""),
            (json!({"statuses": ["waiting", "failed"]}), "bc"),
            (json!({"version": 1}), "ab"),
            (json!({"started_from_ms": started_ms}), "c"),
            (json!({"started_before_ms": started_ms}), "ab"),
            (json!({"has_untaken_signals": true}), "a"),
        ] {
            assert_eq!(search(&site, &filter).await, ids, "{filter}");
        }
    });
}

#[test]
fn an_invalid_attribute_blocks_its_run() {
    async fn invalid(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.set_attribute("a=b", 1);
        flow.signal("go").await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(invalid)).await;
        blocked(&site.start("a", 0).await, "`a=b` does not fit").await;
    });
}
