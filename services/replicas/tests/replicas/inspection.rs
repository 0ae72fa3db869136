//! What operators see of maps, presence and documents.

use std::fmt::Debug;

use futures_util::future::try_join_all;
use qmesh::{
    Authority, Caller, DynamicClient, Json, NodeRef, Rules,
    diagnostics::ControlClient,
    inspect::{PAGE_ROWS, Request, Row, Tone, View},
    prelude::*,
    testing::{MemoryStore, Mesh, simulate},
};
use qmesh_replicas::{ReplicaService, Replicas, Right, relay::Relay};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::{
    documents::insert,
    scene::{at, mesh, secs},
};

const SERVICE: &str = "replica.Inspect";

struct Operator(DynamicClient);

impl Operator {
    /// The third node, which asks the instance on the first.
    fn of(mesh: &Mesh) -> Self {
        Self(mesh.node(2).dynamic(SERVICE).at(mesh.node(0).name()))
    }

    async fn inspect(&self, request: &Request) -> Result<View, String> {
        let reply = timeout(secs(4), self.0.call("inspect", &json!({ "request": request }))).await.unwrap();
        reply.map(|view| serde_json::from_value(view).unwrap()).map_err(|why| format!("{why:?}"))
    }

    async fn open(&self, path: &[&str]) -> Result<View, String> {
        self.inspect(&Request::new(path)).await
    }

    /// Follows the link in a row's first cell.
    async fn follow(&self, row: &Row) -> View {
        self.inspect(&Request::new(row.cells[0].link.as_ref().unwrap())).await.unwrap()
    }

    /// Returns the rows of all pages of a view's first table.
    async fn rows(&self, path: &[&str], search: &str) -> Vec<Row> {
        let (mut request, mut rows) = (Request::new(path), Vec::new());
        search.clone_into(&mut request.search);
        loop {
            let table = self.inspect(&request).await.unwrap().tables.remove(0);
            assert!(table.rows.len() <= PAGE_ROWS);
            rows.extend(table.rows);
            let Some(next) = table.next else { return rows };
            request.after.insert(table.title, next);
        }
    }
}

fn field<'a>(view: &'a View, label: &str) -> &'a str {
    &view.fields.iter().find(|(it, _)| it == label).unwrap().1.text
}

fn column(rows: &[Row], index: usize) -> Vec<&str> {
    rows.iter().map(|row| &*row.cells[index].text).collect()
}

fn warns(view: &View) -> bool {
    view.notes.iter().any(|note| note.tone == Tone::Warn)
}

#[track_caller]
fn assert_says<T: Debug>(result: Result<T, String>, part: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(part), "{error}");
}

#[test]
fn stored_maps_and_their_values_are_paged_and_searched() {
    simulate(async {
        let service = ReplicaService::new(MemoryStore::new()).access(|caller, name| {
            if caller == "node/node-2" && name.starts_with('1') { Right::None } else { Right::Write }
        });
        let mesh = mesh(1, 2, 1, service).await;
        let names = Vec::from_iter((0..500).map(|number| format!("{number:03}")));
        let (operator, large) = (Operator::of(&mesh), at(&mesh, 0).map("large").await.unwrap());
        for name in &names {
            at(&mesh, 0).map(name).await.unwrap().set("k", &1).await.unwrap();
            large.set(name, &name.repeat(100)).await.unwrap();
        }
        drop(large);
        sleep(secs(90)).await;
        let readable = [&names[..100], &names[200..], &["large".to_owned()]].concat();
        assert_eq!(column(&operator.rows(&["map"], "").await, 0), readable);
        assert_eq!(column(&operator.rows(&["map"], "3").await, 0), names[300..400]);
        assert_eq!(column(&operator.rows(&["map"], "large").await, 0), ["large"]);
        for kind in ["map", "presence", "document", "awareness"] {
            assert!(!warns(&operator.open(&[kind, "unused"]).await.unwrap()));
            assert_says(operator.open(&[kind, "100"]).await, "--read node/node-2=");
        }
        assert_eq!(field(&operator.open(&[]).await.unwrap(), "open names"), "0", "nothing was opened");

        assert_eq!(column(&operator.rows(&["map", "large"], "").await, 0), names);
        let found = operator.rows(&["map", "large"], "49").await;
        assert_eq!(column(&found, 0), names[490..]);
        assert_eq!(operator.follow(&found[0]).await.blocks[0].text, json!("490".repeat(100)).to_string());
        assert_eq!(operator.open(&["map", "large", "49"]).await.unwrap().blocks, []);

        mesh.pause(1);
        let maps = names[..20].iter().map(async |name| operator.open(&["map", name]).await);
        let (all, maps) = tokio::join!(biased; operator.open(&[]), try_join_all(maps));
        assert!(warns(&all.unwrap()));
        assert!(maps.unwrap().iter().all(|view| warns(view) || view.tables[0].rows.len() == 1));
        mesh.resume(1);
    });
}

#[test]
fn members_and_documents_are_shown_to_those_whom_the_rules_allow() {
    simulate(async {
        let mesh = mesh(1, 2, 1, ReplicaService::new(MemoryStore::new())).await;
        let (operator, room) = (Operator::of(&mesh), at(&mesh, 1).presence("room").await.unwrap());
        let keys = Vec::from_iter((0..500).map(|number| format!("user{number:03}")));
        let _members = try_join_all(keys.iter().map(|key| room.join(key, &7))).await.unwrap();
        let mut rows = operator.rows(&["presence", "room"], "").await;
        rows.sort_by_key(|row| row.cells[0].text.clone());
        assert_eq!(column(&rows, 0), keys);
        let found = operator.rows(&["presence", "room"], "USER123").await;
        assert_eq!((found.len(), &*operator.follow(&found[0]).await.blocks[0].text), (1, "7"));
        assert_eq!(room.members().len(), 500);

        let document = at(&mesh, 1).document("d").await.unwrap();
        insert(&document, 0, "text");
        document.saved().await.unwrap();
        let (node, ada) = (NodeRef::from(&mesh.node(2)), Caller::outside("ada").unwrap());
        let (_relay, awareness, _) = Relay::open(&node, "d", &ada).await.unwrap();
        let _cursor = awareness.join(9, &(1, r#"{"at":4}"#.to_owned())).unwrap();
        sleep(secs(2)).await;
        let view = operator.follow(&operator.rows(&["document"], "").await[0]).await;
        assert!(field(&view, "revision") != "0" && field(&view, "memory (KiB)") != "0", "{view:?}");
        let rows = operator.rows(&["awareness", "d"], "").await;
        assert_eq!([0, 1, 2].map(|index| column(&rows, index)), [["9"], ["client/ada"], [r#"{"at":4}"#]]);
        assert_eq!(column(&operator.rows(&[], "").await, 1), ["document", "awareness", "presence"]);

        let request = serde_json::from_str::<Json>(r#"{"request":{}}"#).unwrap();
        assert_says(
            node.call_for(&ada, SERVICE, "inspect", &request).await.map_err(|why| why.to_string()),
            "may not call",
        );
        for (rule, path) in [
            ("replica.Maps/overview", &[][..]),
            ("replica.Changes/list", &["map"]),
            ("replica.Maps/list", &["map", "m"]),
            ("replica.Maps/get", &["map", "m", "k"]),
            ("replica.Presence/watch", &["presence", "room"]),
            ("replica.Documents/read", &["document", "d"]),
            ("replica.Documents/connect", &["awareness", "d"]),
        ] {
            let rules = Rules::new().allow(["*"], ["*"]).unwrap().deny(["node/node-2"], [rule]).unwrap();
            mesh.node(0).authorize_by(rules);
            assert_says(operator.open(path).await, rule);
        }
    });
}

#[tokio::test]
async fn the_authorizer_decides_what_a_client_sees() {
    let service = ReplicaService::new(MemoryStore::new())
        .authorize(async |request| Ok(if request.name == "public" { Right::Read } else { Right::None }));
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let node = Node::builder("maps")
        .identity(identity.clone())
        .listen("quic://127.0.0.1:0".parse::<Address>().unwrap());
    let node = service.serve(node).start().await.unwrap();
    for name in ["public", "secret"] {
        Replicas::new(&node).map(name).await.unwrap().set("k", &1).await.unwrap();
    }
    let mut client = ControlClient::connect(&node.addresses()[0], &identity, "ops").await.unwrap();
    let mut rows = async |path: &[&str]| {
        let reply = client.call(SERVICE, "inspect", json!({ "request": { "path": path } }), secs(30)).await;
        let view = reply.unwrap().map_err(|why| format!("{why:?}"));
        view.map(|view| serde_json::from_value::<View>(view).unwrap().tables.remove(0).rows)
    };
    assert_eq!(column(&rows(&["map"]).await.unwrap(), 0), ["public"]);
    assert_eq!(column(&rows(&["map", "public"]).await.unwrap(), 0), ["k"]);
    for kind in ["map", "presence", "document", "awareness"] {
        assert_says(rows(&[kind, "secret"]).await, "the authorizer must let client/ops read");
    }
}
