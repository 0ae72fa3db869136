//! The last hour of a mesh, and the findings that need it. Each incident is looked at after it has ended.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use qmesh::{
    Config, Node, ServiceClient as _,
    diagnostics::{
        Finding,
        history::{CallPoint, History, HistoryRequest, MarkKind},
    },
    testing::Mesh,
};
use qmesh_tests::{millis, secs, spawn};
use tokio::time::sleep;

const TILL: &str = "tests.Till";
const CART: &str = "tests.Cart";

#[qmesh::service(name = "tests.Till")]
pub(crate) trait Till {
    async fn charge(&self, fails: bool) -> Result<(), String>;
    async fn work(&mut self, millis: u64);
    #[oneway]
    async fn note(&mut self);
}

struct Service;

impl Till for Service {
    async fn charge(&self, fails: bool) -> Result<(), String> {
        if fails { Err("declined".to_owned()) } else { Ok(()) }
    }

    async fn work(&mut self, duration: u64) {
        sleep(millis(duration)).await;
    }

    async fn note(&mut self) {}
}

/// Node 0 only observes, node 1 serves, and node 2 calls.
async fn mesh(config: Config) -> Mesh {
    let starts = AtomicU32::new(1);
    let mesh = Mesh::builder().nodes(3).config(config).furnish(move |site, node| {
        if site.number() != 1 {
            return node;
        }
        let version = starts.fetch_add(1, Relaxed).to_string();
        node.serve(TillServer::new(|| Service).version(version))
            .serve(TillServer::per_key(|_| Service).named(CART))
    });
    let mesh = mesh.build().await;
    sleep(secs(2)).await;
    mesh
}

async fn history(mesh: &Mesh, service: Option<&str>) -> History {
    mesh.node(0)
        .history(&HistoryRequest { service: service.map(str::to_owned), ..HistoryRequest::default() })
        .await
}

fn sum(history: &History, name: &str) -> CallPoint {
    history.rows.iter().find(|row| row.name == name).map(|row| row.sum).unwrap_or_default()
}

fn incident<'a>(history: &'a History, kind: &str) -> &'a str {
    history.incidents.iter().find(|incident| incident.kind == kind).map_or("none", |incident| &incident.text)
}

async fn finding(node: &Node, kind: &str) -> Option<Finding> {
    node.diagnose().await.findings.into_iter().find(|finding| finding.kind == kind)
}

/// Sends 30 calls a second to the key `ada`, whose entity handles 20, and a few to other keys.
async fn overload_one_key(mesh: &Mesh, time: Duration) {
    let carts = mesh.node(2).client_named::<TillClient>(CART);
    for call in 0..time.as_secs() * 30 {
        for key in ["ada".to_owned(), format!("guest-{}", call % 40)] {
            let cart = carts.by_key(&key);
            drop(spawn(async move { cart.work(50_u64).timeout(secs(1)).await }));
        }
        sleep(secs(1) / 30).await;
    }
}

#[tokio::test(start_paused = true)]
async fn calls_and_rare_errors_are_counted_exactly_and_outlive_either_side() {
    for lost in [1, 2] {
        let mesh = mesh(Config::default()).await;
        let till = mesh.client::<TillClient>(2);
        for second in 0..10 {
            join_all((0..500).map(|call| till.charge(call == 400 + second).into_future())).await;
            sleep(secs(1)).await;
        }
        till.work(300_u64).await.unwrap();
        mesh.crash(lost);
        sleep(secs(45)).await;
        let (all, one) = (history(&mesh, None).await, history(&mesh, Some(TILL)).await);
        assert_eq!((sum(&one, "charge").calls, sum(&one, "charge").failed), (5000, 10), "{one:?}");
        assert!((300_000..340_000).contains(&sum(&one, "work").p50_us.unwrap()), "{one:?}");
        assert_eq!(incident(&all, "errors"), "tests.Till: 10 of 5001 calls failed");
        assert!(incident(&all, "slow").starts_with(TILL), "{all:?}");
        assert!(incident(&all, "died").starts_with(mesh.site(lost).name()), "{all:?}");
        assert_eq!((all.marks.len(), one.marks.len()), (1, usize::from(lost == 1)), "{all:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_calls_by_name_are_counted_once() {
    let mesh = mesh(Config::default()).await;
    let arguments = serde_json::json!({ "millis": 500 });
    for method in ["work", "guess"] {
        mesh.node(2).call_json(TILL, method, &arguments, millis(100)).await.unwrap_err();
    }
    sleep(secs(1)).await;
    let one = history(&mesh, Some(TILL)).await;
    assert_eq!((one.total.sum.calls, one.total.sum.failed), (2, 2), "{one:?}");
    assert_eq!(["work", "guess", "_OTHER"].map(|name| sum(&one, name).calls), [1, 0, 1], "{one:?}");
}

#[tokio::test(start_paused = true)]
async fn one_way_sends_are_counted_once() {
    let mesh = mesh(Config::default()).await;
    for node in [1, 2] {
        let till = mesh.client::<TillClient>(node);
        for _ in 0..3000 {
            till.note().await.unwrap();
        }
    }
    sleep(secs(1)).await;
    let all = history(&mesh, None).await;
    assert_eq!((sum(&all, TILL).calls, all.incidents), (6000, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_is_a_finding_while_it_lasts_and_is_named_afterwards() {
    let mesh = mesh(Config::default()).await;
    overload_one_key(&mesh, secs(8)).await;
    assert_eq!(finding(&mesh.node(0), "hot_key").await, None, "a burst");
    overload_one_key(&mesh, secs(25)).await;
    let hot = finding(&mesh.node(0), "hot_key").await.unwrap();
    assert!(hot.what.starts_with("the key `ada` of tests.Cart"), "{hot:?}");
    sleep(secs(45)).await;
    assert_eq!(mesh.node(0).diagnose().await.findings, []);
    let (all, one) = (history(&mesh, None).await, history(&mesh, Some(CART)).await);
    assert!(incident(&all, "hot_key").starts_with("the key `ada` of tests.Cart was hot"), "{all:?}");
    assert!(all.backlogs[0].points.iter().any(|point| point.depth >= 10), "{all:?}");
    assert_eq!((all.keys.len(), one.keys[0].key.as_deref()), (1, Some("ada")), "{one:?}");
    assert!(one.keys.len() > 1);
}

#[tokio::test(start_paused = true)]
async fn keys_are_not_recorded_without_causes() {
    let mut config = Config::default();
    config.trace_causes = Some(false);
    let mesh = mesh(config).await;
    overload_one_key(&mesh, secs(3)).await;
    assert_eq!(history(&mesh, Some(CART)).await.keys, []);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_fails_every_call_without_a_code_is_found() {
    let mesh = mesh(Config::default()).await;
    let till = mesh.client::<TillClient>(2);
    let call_for = async |seconds: u32, fails: bool| {
        for _ in 0..seconds * 5 {
            assert_eq!(till.charge(fails).await.is_err(), fails);
            sleep(millis(200)).await;
        }
    };
    call_for(9, true).await;
    assert_eq!(mesh.node(0).diagnose().await.findings, [], "a burst");
    call_for(20, true).await;
    let failing = finding(&mesh.node(0), "all_calls_fail").await.unwrap();
    assert_eq!(failing.about, format!("{TILL} on {}", mesh.site(1).name()));
    call_for(3, false).await;
    assert_eq!(mesh.node(0).diagnose().await.findings, []);
}

#[tokio::test(start_paused = true)]
async fn crashes_are_a_crash_loop_but_restarts_and_rollouts_are_only_marked() {
    let mesh = mesh(Config::default()).await;
    for _ in 0..3 {
        mesh.stop(1).await;
        mesh.restart(1).await;
        sleep(secs(4)).await;
    }
    assert_eq!(mesh.node(0).diagnose().await.findings, []);
    let marks = history(&mesh, Some(TILL)).await.marks;
    let count = |kind| marks.iter().filter(|mark| mark.kind == kind).count();
    assert_eq!([MarkKind::Restarted, MarkKind::Rollout, MarkKind::Died].map(count), [3, 3, 0], "{marks:?}");
    for pause in [0, 20, 0] {
        assert_eq!(finding(&mesh.node(0), "crash_loop").await, None);
        mesh.crash(1);
        sleep(secs(pause)).await;
        mesh.restart(1).await;
        sleep(secs(4)).await;
    }
    assert_eq!(finding(&mesh.node(0), "crash_loop").await.unwrap().about, mesh.site(1).name());
    mesh.node(0).forget(mesh.site(1).name()).await;
    assert_eq!(mesh.node(0).diagnose().await.findings, []);
    assert!(incident(&history(&mesh, None).await, "died").ends_with("(3 times)"));
}
