//! Hosted PostgreSQL: roles, identity, pagination and poolers.

mod outages;
mod tls;

use std::sync::Arc;

use futures_util::future::join_all;
use qmesh_services::store::{Applied, Batch, Change, Postgres, RowKey, Seq, Store as _, StoreError};
use qmesh_test_support::postgres::{Pooler, Server};

async fn try_open(url: &str) -> Result<Postgres, StoreError> {
    let mut store = Postgres::at(url)?;
    store.open(None).await?;
    Ok(store)
}

/// Opens a store that owns the mailbox `a`.
async fn open(url: &str) -> Postgres {
    let mut store = try_open(url).await.unwrap();
    store.load("a").await.unwrap();
    store
}

fn key(at: u64) -> RowKey {
    RowKey { mailbox: "a".into(), seq: Seq { at, origin: 1 } }
}

fn set(key: RowKey) -> (RowKey, Change) {
    (key, Change::Set { entry: "entry".into(), body: Some("body".into()) })
}

async fn try_write(store: &mut Postgres, at: u64) -> Result<Applied, StoreError> {
    store.apply(Batch { changes: vec![set(key(at))], reads: vec![key(at)], is_synced: true }).await
}

async fn write(store: &mut Postgres, at: u64) {
    let applied = try_write(store, at).await.unwrap();
    assert!(applied.lost.is_empty() && applied.rows[0].is_some(), "{applied:?}");
}

/// Returns the `at` values of all stored rows, in order and separated by spaces.
fn written(server: &Server) -> String {
    server.query("SELECT string_agg(at::text, ' ' ORDER BY at) FROM qmesh_rows")
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, StoreError>, expected: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(expected) && !error.contains("hunter"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn both_documented_postgres_role_setups_work() {
    let server = Server::start();
    let blocks = include_str!("../../../../docs/operate/postgres.md").split("```sql\n").skip(1);
    let recipes = Vec::from_iter(blocks.map(|block| block.split_once("```").unwrap().0));
    let [owner, grants] = recipes[..] else { panic!("{recipes:?}") };
    owner.lines().for_each(|statement| server.sql(statement));
    let url = format!("{} user=mail", server.url());
    write(&mut open(&format!("{url} dbname=mail")).await, 1).await;

    assert_fails(try_open(&url).await, "docs/operate/postgres.md");
    server.sql(grants);
    let mut store = open(&url).await;
    write(&mut store, 1).await;
    assert_eq!(store.mailboxes().await.unwrap(), ["a"]);
    let delete = Batch { changes: vec![(key(1), Change::Delete)], reads: vec![key(1)], is_synced: true };
    assert_eq!(store.apply(delete).await.unwrap().rows, [None]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn the_identity_in_postgres_survives_a_dump_and_other_tables_are_refused() {
    let server = Server::start();
    let url = server.url();
    let ids = join_all((0..4).map(|_| async { try_open(&url).await.unwrap().id().unwrap() })).await;
    assert_eq!(ids, [ids[0]; 4], "concurrently opened stores must get one identity");
    let mut first = open(&url).await;
    write(&mut first, 1).await;
    server.sql("UPDATE qmesh_mailboxes SET since = since - interval '10 years'");
    assert_eq!(first.mailboxes().await.unwrap(), ["a"]);
    assert_eq!(
        server.query("SELECT count(*) FROM qmesh_mailboxes"),
        "3",
        "expected rows: the identity, mailbox a, one counter"
    );
    let restore = server.dump();
    write(&mut first, 2).await;

    server.sql("DROP TABLE qmesh_rows");
    assert_fails(try_write(&mut first, 3).await, "table is missing");
    assert_fails(try_open(&url).await, "are missing (qmesh_rows)");
    server.sql("DROP TABLE qmesh_format, qmesh_mailboxes");
    assert_fails(first.open(None).await, "tables are missing");
    let mut second = open(&url).await;
    assert_ne!(second.id(), first.id());
    assert_fails(first.open(None).await, "not the database that the node started with");

    server.sql(&restore);
    assert_fails(try_write(&mut second, 4).await, "not the database that the node started with");
    first.open(None).await.unwrap();
    assert_eq!((first.id(), open(&url).await.id()), (Some(ids[0]), Some(ids[0])));
    assert_eq!(written(&server), "1");
    server.sql("UPDATE qmesh_format SET version = 2");
    assert_fails(try_open(&url).await, "format 2");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn postgres_pages_are_in_order_and_only_the_first_takes_ownership() {
    let server = Server::start();
    let mut store = open(&server.url()).await;
    let seqs = (0..3000).flat_map(|at| [0, 1 << 31, u32::MAX].map(|origin| Seq { at, origin }));
    let seqs = Vec::from_iter(seqs);
    let changes = seqs.iter().map(|&seq| set(RowKey { seq, ..key(0) })).collect();
    store.apply(Batch { changes, ..Batch::default() }).await.unwrap();

    let first = store.load_page("a", None).await.unwrap();
    let mut other = try_open(&server.url()).await.unwrap();
    assert!(other.load("a").await.unwrap().iter().map(|row| row.seq).eq(seqs.iter().copied()));
    let second = store.load_page("a", first.last().map(|row| row.seq)).await.unwrap();
    assert!(first.iter().chain(&second).map(|row| row.seq).eq(seqs[..8192].iter().copied()));
    assert_eq!(store.load_page("a", seqs.last().copied()).await.unwrap(), []);
    assert_eq!(try_write(&mut store, 1).await.unwrap().lost, [Arc::from("a")]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn synced_commits_never_weaken_the_synchronous_commit_setting_of_postgres() {
    let server = Server::start();
    open(&server.url()).await;
    server.sql("ALTER TABLE qmesh_rows ADD level text DEFAULT current_setting('synchronous_commit')");
    for (at, (set_to, expected)) in (0..).zip([("remote_apply", "remote_apply"), ("on", "on"), ("off", "on")])
    {
        server.sql(&format!("ALTER DATABASE postgres SET synchronous_commit = {set_to}"));
        let mut store = open(&server.url()).await;
        for (at, is_synced, expected) in [(2 * at, true, expected), (2 * at + 1, false, "off")] {
            store.apply(Batch { changes: vec![set(key(at))], reads: Vec::new(), is_synced }).await.unwrap();
            assert_eq!(server.query(&format!("SELECT level FROM qmesh_rows WHERE at = {at}")), expected);
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer; .ci/run runs it"]
async fn stores_work_through_pgbouncer_and_leak_no_postgres_session_state() {
    let server = Server::start();
    server.sql("ALTER DATABASE postgres SET synchronous_commit = local");
    let pooler = Pooler::start(&server, 3);
    let state = "SELECT string_agg(name || setting, ' ' ORDER BY name), (SELECT count(*) FROM pg_prepared_statements),
        (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory') FROM pg_settings";
    let (before, url) = (server.query_at(&pooler.url(), state), &pooler.url());
    let stores = (0..8).map(|number| async move {
        let (mut store, mailbox) = (try_open(url).await.unwrap(), format!("box-{number}"));
        for at in 0..10 {
            assert_eq!(store.load(&mailbox).await.unwrap().len() as u64, at);
            let changes = vec![set(RowKey { mailbox: mailbox.as_str().into(), ..key(at) })];
            assert_eq!(store.apply(Batch { changes, ..Batch::default() }).await.unwrap().lost, []);
        }
        store
    });
    let mut stores = join_all(stores).await;
    let connections = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'";
    assert_ne!(server.query(connections), "1", "the stores must have used several connections");
    for _ in 0..3 {
        assert!(server.query_at(&pooler.url(), state) == before, "session state leaked to another client");
    }
    server.restart();
    assert_eq!(stores[0].mailboxes().await.unwrap().len(), 8);
}
