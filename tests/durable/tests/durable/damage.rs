//! Records, replies and rows whose bytes a store has changed. None is used, overwritten or hidden.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use qmesh::{
    NodeBuilder, Outcome,
    durable::{Action, Applied, Operation, Place, Row, Store, StoreError, Table, Write},
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use qmesh_durable_tests::services::{ListClient, ListServer, Values};
use qmesh_workflows::{Flow, RunStatus, Stop, Workflow};
use serde_json::json;
use tokio::time::sleep;

use crate::admin::Admin;

const SETTLING: Duration = Duration::from_secs(20);
const APPROVAL: Workflow<(), ()> = Workflow::new("test.Approval");

/// The store of one service, whose table the test can change.
#[derive(Clone, Default)]
struct Exposed(MemoryStore, Arc<OnceLock<Arc<dyn Table>>>);

#[derive(Clone, Copy)]
enum Part {
    Record,
    Replies,
    Rows,
}

#[async_trait]
impl Store for Exposed {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        let table = self.0.open(place).await?;
        self.1.get_or_init(|| Arc::clone(&table));
        Ok(table)
    }
}

impl Exposed {
    async fn rows(&self) -> Vec<Row> {
        let (sender, rows) = qmesh::stream(1000);
        self.1.get().unwrap().export(&sender).await.unwrap();
        sender.finish();
        rows.collect().await.unwrap()
    }

    /// Flips a bit in a part of the entity `ada`, while the mesh's only node is down.
    async fn damage(&self, mesh: &Mesh, part: Part) {
        mesh.crash(0);
        let flip = |bytes: &mut Bytes| {
            let mut flipped = bytes.to_vec();
            *flipped.last_mut().unwrap() ^= 1;
            *bytes = flipped.into();
        };
        let mut write = Write::default();
        for row in self.rows().await {
            match row {
                Row::Entity(key, record, due) if key == "ada" => {
                    (write.record, write.due) = (Some(record), due)
                }
                Row::Reply(key, reply) if key == "ada" => write.replies.push(reply),
                Row::OfEntity(key, id, row) if key == "ada" => drop(write.rows.insert(id, Some(row))),
                _ => {}
            }
        }
        match part {
            Part::Record => write.record.iter_mut().for_each(flip),
            Part::Replies => write.replies.iter_mut().for_each(|reply| flip(&mut reply.bytes)),
            Part::Rows => write.rows.values_mut().flatten().for_each(flip),
        }
        let commit = |action| self.1.get().unwrap().commit(vec![Operation { key: "ada".into(), action }]);
        let Applied::Claimed(token, _) = commit(Action::Claim).await.unwrap()[0] else { panic!("no claim") };
        assert_eq!(commit(Action::Write(token, write)).await.unwrap(), [Applied::Done]);
        mesh.restart(0).await;
        sleep(SETTLING).await;
    }
}

async fn start(
    furnish: impl Fn(Exposed, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) -> (Mesh, Exposed) {
    let store = Exposed::default();
    let shared = store.clone();
    (Mesh::builder().nodes(1).furnish(move |_, node| furnish(shared.clone(), node)).build().await, store)
}

async fn assert_doctor_names_ada(mesh: &Mesh) {
    let findings = format!("{:?}", mesh.node(0).diagnose().await.findings);
    assert!(findings.contains("ada"), "{findings}");
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_stored_reply_is_damaged_does_not_run_again() {
    let (mesh, store) =
        start(|store, node| node.serve(ListServer::per_key(|_| Values::default()).durable(store))).await;
    let list = || mesh.client::<ListClient>(0).by_key("ada");
    assert_eq!(list().append(7).idempotency_key("k").await, Ok(1));
    store.damage(&mesh, Part::Replies).await;

    let failure = list().append(7).idempotency_key("k").await.unwrap_err();
    assert!(
        failure.outcome() == Outcome::Unknown && failure.detail().contains("has taken effect"),
        "{failure}"
    );
    assert_doctor_names_ada(&mesh).await;
    assert_eq!(list().read().await.unwrap(), [7]);
}

#[tokio::test(start_paused = true)]
async fn the_backfill_of_an_index_reports_a_damaged_record_and_keeps_it() {
    let starts = AtomicU32::new(0);
    let (mesh, store) = start(move |store, node| {
        let lists = ListServer::per_key(|_| Values::default()).durable(store);
        node.serve(if starts.fetch_add(1, Relaxed) == 0 { lists } else { lists.index("any", |_| true) })
    })
    .await;
    mesh.client::<ListClient>(0).by_key("ada").append(7).await.unwrap();
    let read = || store.1.get().unwrap().read("ada");
    let intact = read().await.unwrap().unwrap();
    store.damage(&mesh, Part::Record).await;

    assert_doctor_names_ada(&mesh).await;
    let view = Admin::of(&mesh, "state.test.List")
        .call("inspect", json!({ "request": qmesh::inspect::Request::new(&["entity", "ada"]) }))
        .await;
    assert!(view.as_ref().unwrap().to_string().contains("import a backup"), "{view:?}");
    let kept = read().await.unwrap().unwrap();
    assert_eq!((kept.len(), &kept[..kept.len() - 1]), (intact.len(), &intact[..intact.len() - 1]));
}

async fn start_a_waiting_run() -> (Mesh, Exposed) {
    async fn approval(flow: &mut Flow, (): ()) -> Result<(), Stop> {
        flow.signal("approved").await
    }
    let (mesh, store) = start(|store, node| node.serve(APPROVAL.server(approval).durable(store))).await;
    APPROVAL.start(&mesh.node(0), "ada", &()).await.unwrap();
    sleep(SETTLING).await;
    (mesh, store)
}

#[tokio::test(start_paused = true)]
async fn a_run_with_a_damaged_journal_is_blocked_and_can_only_be_terminated() {
    let (mesh, store) = start_a_waiting_run().await;
    store.damage(&mesh, Part::Rows).await;

    let run = APPROVAL.run(&mesh.node(0), "ada");
    let info = run.status().await.unwrap();
    assert!(info.status == RunStatus::Blocked && info.detail.contains("import a backup"), "{info:?}");
    let error = run.cancel().await.unwrap_err().to_string();
    assert!(error.contains("the run is damaged"), "{error}");
    assert_eq!(run.client().terminate().await.unwrap().status, RunStatus::Terminated);
}

#[tokio::test(start_paused = true)]
async fn a_run_with_a_damaged_record_is_listed_as_blocked() {
    let (mesh, store) = start_a_waiting_run().await;
    store.damage(&mesh, Part::Record).await;

    let admin = Admin::of(&mesh, "workflow.test.Approval");
    let found = admin.call("search", json!({ "filter": {} })).await.unwrap().to_string();
    assert!(found.contains("blocked") && found.contains("its state is unreadable"), "{found}");
    let error = admin.call("export", json!({ "id": "ada" })).await.unwrap_err();
    assert!(error.contains("is unreadable"), "{error}");
}
