//! Factories that wait and fail.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use qmesh::{Context, Node, ServiceClient as _};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs};
use tokio::time::{Instant, sleep};

use super::fixture::{ActorClient, ActorServer, Journal, Kind, NOTHING, Probe, ProbeServer, SERVICE};

async fn start(server: ProbeServer) -> (Node, ActorClient) {
    expect_panics();
    let node = Box::pin(TestMesh::new().node("node-0").serve(server).start()).await.unwrap();
    let client = node.client();
    (node, client)
}

#[tokio::test(start_paused = true)]
async fn the_node_starts_without_waiting_and_lists_the_service_once_it_has_a_state() {
    let (journal, began) = (Arc::<Journal>::default(), Instant::now());
    let server = ActorServer::new_async(async move |_cx| {
        sleep(secs(5)).await;
        Ok(Probe::new(&journal))
    });
    let (node, client) = start(server).await;
    let endpoints = || node.directory().snapshot().endpoints(SERVICE).len();
    assert!(began.elapsed() < secs(1) && endpoints() == 0);
    assert_eq!((client.read(0).await, endpoints()), (Ok(1), 1));
}

#[tokio::test(start_paused = true)]
async fn a_factory_runs_again_after_an_error_or_a_panic_and_leaves_nothing_behind() {
    let journal = Arc::<Journal>::default();
    let shared = Arc::clone(&journal);
    let server = ActorServer::new_async(async move |cx| {
        let probe = Probe::new(&shared);
        let number = probe.number;
        let note =
            |probe: &mut Probe, _: &Context, number: u32| probe.journal.note(format!("timer {number}"));
        cx.myself(&probe).tell_after(secs(10), note, number).detach();
        cx.spawn(async move {
            sleep(secs(20)).await;
            shared.note(format!("task {number}"));
        });
        sleep(millis(10)).await;
        assert!(number != 2, "{EXPECTED_PANIC}");
        if number == 1 { Err("the database is locked".into()) } else { Ok(probe) }
    });
    let (_node, client) = start(server).await;
    assert_eq!(client.read(0).await, Ok(3));
    sleep(secs(60)).await;
    assert_eq!(journal.take(), ["timer 3", "task 3"]);
}

#[tokio::test(start_paused = true)]
async fn a_factory_calls_other_services_also_after_a_restart() {
    let journal = Arc::<Journal>::default();
    let shared = Arc::clone(&journal);
    let server = ActorServer::new_async(async move |cx| {
        cx.client_named::<ActorClient>("tests.Registry").write("registered", 0).await?;
        Ok(Probe::new(&shared))
    });
    expect_panics();
    let registry = journal.server(Kind::Service).named("tests.Registry");
    let node = TestMesh::new().node("node-0").serve(server).serve(registry).start().await.unwrap();
    let client = node.client::<ActorClient>();
    client.fall().await.unwrap_err();
    assert_eq!(client.read(0).await, Ok(3));
    assert_eq!(journal.take(), ["registered"; 2]);
}

#[tokio::test(start_paused = true)]
async fn the_factory_of_an_entity_gets_its_key_and_delays_no_other_entity() {
    let journal = Arc::<Journal>::default();
    let shared = Arc::clone(&journal);
    let server = ActorServer::per_key_async(async move |cx| {
        sleep(secs(cx.key().parse()?)).await;
        shared.note(cx.key());
        Ok(Probe::new(&shared))
    });
    let (_node, client) = start(server).await;
    let [slow, quick, invalid] = ["5", "1", "x"].map(|key| client.by_key(key).read(0));
    let (slow, quick, invalid) = tokio::join!(slow, quick, invalid);
    assert_eq!((slow, quick, journal.take()), (Ok(2), Ok(1), vec!["1".to_owned(), "5".to_owned()]));
    assert!(invalid.as_ref().unwrap_err().detail().contains("invalid digit"), "{invalid:?}");
}

#[tokio::test(start_paused = true)]
async fn the_factory_of_a_singleton_runs_without_a_call() {
    let journal = Arc::<Journal>::default();
    let shared = Arc::clone(&journal);
    let server = ActorServer::singleton_async(async move |_cx| {
        sleep(secs(1)).await;
        Ok(Probe::new(&shared))
    });
    let (_node, client) = start(server).await;
    sleep(secs(30)).await;
    assert_eq!((journal.created.load(Relaxed), client.read(0).await), (1, Ok(1)));
}

#[tokio::test(start_paused = true)]
async fn a_stop_drops_a_factory_that_still_waits() {
    let journal = Arc::<Journal>::default();
    let shared = Arc::clone(&journal);
    let server = ActorServer::new_async(async move |_cx| {
        let probe = Probe::new(&shared);
        sleep(secs(60)).await;
        Ok(probe)
    });
    let (node, _client) = start(server.stopping(Probe::save)).await;
    sleep(secs(1)).await;
    let began = Instant::now();
    node.shutdown().await;
    assert!(began.elapsed() < secs(2), "{:?}", began.elapsed());
    assert_eq!(journal.dropped.load(Relaxed), 1);
    assert_eq!(journal.take(), NOTHING);
}
