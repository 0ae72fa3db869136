//! A backfill that one entity keeps from ending.

use std::time::Duration;

use qmesh::{
    durable::Find as _,
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use tokio::time::sleep;

#[qmesh::service(name = "test.Tagged")]
trait Tagged {
    async fn set_tags(&mut self, count: u32);
    async fn tags(&self) -> u32;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Tags(u32);

impl Tagged for Tags {
    async fn set_tags(&mut self, count: u32) {
        self.0 = count;
    }

    async fn tags(&self) -> u32 {
        self.0
    }
}

const SETTLING: Duration = Duration::from_secs(20);

#[tokio::test(start_paused = true)]
async fn an_entity_with_too_many_values_is_named_until_it_is_repaired() {
    let store = MemoryStore::new();
    let server = move || TaggedServer::per_key(|_| Tags::default()).durable(store.clone());
    let without_index = TaggedClient::local(server()).await.unwrap();
    without_index.by_key("crowded").set_tags(1025).await.unwrap();
    drop(without_index);

    let indexed = move || server().index_each("tag", |tags| 0..tags.0);
    let mesh = Mesh::builder().nodes(2).furnish(move |_, node| node.serve(indexed())).build().await;
    let crowded = mesh.client::<TaggedClient>(0).by_key("crowded");
    // Returns the findings about failed searches, and the others.
    let diagnose = async || {
        let findings = mesh.node(0).diagnose().await.findings;
        findings.into_iter().partition::<Vec<_>, _>(|finding| finding.kind == "failing_calls")
    };
    // The entity is inactive at first, and then active.
    for has_searched in [false, true] {
        sleep(SETTLING).await;
        let (failed_searches, findings) = diagnose().await;
        assert_eq!(failed_searches.len(), usize::from(has_searched), "{failed_searches:?}");
        let names_it = |text: &str| text.contains("crowded") && text.contains("change or delete");
        assert!(!findings.is_empty());
        assert!(findings.iter().all(|finding| names_it(&format!("{finding:?}"))), "{findings:?}");
        for node in 0..2 {
            let error = mesh.client::<TaggedClient>(node).find("tag", 0).page(10).await.unwrap_err();
            let error = error.to_string();
            assert!(error.contains("change or delete") && !error.contains("crowded"), "{error}");
        }
        assert_eq!(crowded.tags().await, Ok(1025));
    }

    crowded.set_tags(1).await.unwrap();
    sleep(SETTLING).await;
    assert_eq!(mesh.client::<TaggedClient>(0).find("tag", 0).page(10).await.unwrap(), ["crowded"]);
    assert_eq!(diagnose().await.1, []);
}
