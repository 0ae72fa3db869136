//! Rolling restarts. The endpoints of a service are replaced one after the other by another
//! version, under load from callers of both versions, and no call fails.

use std::time::Duration;

use qmesh::{Failure, Node, NodeBuilder};
use qmesh_test_support::size;
use qmesh_tests::{Background, TestMesh, millis, watch};

/// The old version, N.
mod old {
    use qmesh::prelude::*;

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Parcel {
        pub(crate) weight: u32,
    }

    #[qmesh::service(name = "tests.Depot")]
    pub(crate) trait Depot {
        #[idempotent]
        async fn weigh(&self, cx: &Context, parcel: Parcel) -> String;
        async fn store(&mut self, cx: &Context, parcel: Parcel) -> String;
    }

    #[derive(Default)]
    pub(crate) struct OldDepot(u32);

    impl Depot for OldDepot {
        async fn weigh(&self, cx: &Context, _parcel: Parcel) -> String {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            cx.node().to_owned()
        }

        async fn store(&mut self, cx: &Context, parcel: Parcel) -> String {
            self.0 += parcel.weight;
            cx.node().to_owned()
        }
    }
}

/// The new version, N+1: a parcel has one more field, and the depot two more methods.
mod new {
    use qmesh::prelude::*;

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Parcel {
        pub(crate) weight: u32,
        #[serde(default)]
        pub(crate) fragile: bool,
    }

    #[qmesh::service(name = "tests.Depot")]
    pub(crate) trait Depot {
        async fn count(&mut self, cx: &Context) -> String;
        #[oneway]
        async fn remark(&mut self, text: String);
        #[idempotent]
        async fn weigh(&self, cx: &Context, parcel: Parcel) -> String;
        async fn store(&mut self, cx: &Context, parcel: Parcel) -> String;
    }

    #[derive(Default)]
    pub(crate) struct NewDepot(u32, bool);

    impl Depot for NewDepot {
        async fn count(&mut self, cx: &Context) -> String {
            cx.node().to_owned()
        }

        async fn remark(&mut self, _text: String) {}

        async fn weigh(&self, cx: &Context, _parcel: Parcel) -> String {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            cx.node().to_owned()
        }

        async fn store(&mut self, cx: &Context, parcel: Parcel) -> String {
            self.0 += parcel.weight;
            self.1 |= parcel.fragile;
            cx.node().to_owned()
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Version {
    Old,
    New,
}

fn serve(builder: NodeBuilder, version: Version) -> NodeBuilder {
    match version {
        Version::Old => builder.serve(old::DepotServer::new(old::OldDepot::default)),
        Version::New => builder.serve(new::DepotServer::new(new::NewDepot::default)),
    }
}

/// Starts two background loads on `calling_node`: one with a client of the old version, and one with a client
/// of the new version.
fn callers(calling_node: &Node, interval: Duration) -> [Background; 2] {
    let (old, new) = (calling_node.client::<old::DepotClient>(), calling_node.client::<new::DepotClient>());
    let old = move || {
        let old = old.clone();
        async move {
            old.weigh(old::Parcel { weight: 1 }).await?;
            old.store(old::Parcel { weight: 1 }).await
        }
    };
    let new = move || {
        let new = new.clone();
        async move {
            new.weigh(new::Parcel { weight: 1, fragile: true }).await?;
            new.store(new::Parcel { weight: 1, fragile: true }).await
        }
    };
    [Background::start(8, interval, old), Background::start(8, interval, new)]
}

/// Replaces three endpoints of the version `from` by endpoints of the version `to`, under load.
/// Returns the number of answered calls.
async fn rolling_restart(
    node: impl Fn(&str) -> NodeBuilder,
    [from, to]: [Version; 2],
    interval: Duration,
) -> u64 {
    let mut endpoints = Vec::new();
    for name in ["one", "two", "three"] {
        endpoints.push((name, serve(node(name), from).start().await.unwrap()));
    }
    let calling_node = node("guest").start().await.unwrap();
    watch::endpoints(&calling_node, "tests.Depot", 3).await;
    let load = callers(&calling_node, interval);
    let call_new_methods = async |calling_node: &Node| -> Result<(), Failure> {
        let client = calling_node.client::<new::DepotClient>();
        for _ in 0..20 {
            client.count().await?;
            client.remark("counted").await?;
        }
        Ok(())
    };
    let mut restarted = Vec::new();
    for (name, endpoint) in endpoints {
        for load in &load {
            load.wait_until_served_by(name).await;
        }
        if from == Version::New {
            call_new_methods(&calling_node).await.expect("a remaining endpoint has the method");
        }
        endpoint.shutdown().await;
        drop(endpoint);
        let endpoint = serve(node(name), to).start().await.unwrap();
        watch::endpoints(&calling_node, "tests.Depot", 3).await;
        for load in &load {
            load.wait_until_served_by(name).await;
        }
        restarted.push(endpoint);
        if to == Version::New {
            call_new_methods(&calling_node).await.expect("a new endpoint has the method");
        }
    }
    let mut answered = 0;
    for load in load {
        let tally = load.stop().await;
        tally.assert_no_failure();
        answered += tally.answered();
    }
    TestMesh::shut_down(restarted.into_iter().chain([calling_node])).await;
    answered
}

const BOTH_WAYS: [[Version; 2]; 2] = [[Version::Old, Version::New], [Version::New, Version::Old]];

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_fails_no_call_in_either_direction() {
    for versions in BOTH_WAYS {
        let mesh = TestMesh::new();
        let seed_node = mesh.node("node-0").start().await.unwrap();
        let answered = rolling_restart(|name| mesh.node(name), versions, millis(1)).await;
        println!("three endpoints replaced: {answered} calls answered, none failed");
        TestMesh::shut_down([seed_node]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_over_quic_fails_no_call() {
    for versions in size::cases(BOTH_WAYS) {
        let mesh = TestMesh::new();
        let seed_node = mesh.quic_node("lobby", None).start().await.unwrap();
        let answered =
            rolling_restart(|name| mesh.quic_node(name, Some(&seed_node)), versions, millis(2)).await;
        println!("three endpoints replaced: {answered} calls answered, none failed");
        seed_node.shutdown().await;
    }
}

size::also_in_full!(a_rolling_restart_over_quic_fails_no_call);
