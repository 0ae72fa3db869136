//! The statements of the table, on a real server.

use std::time::Duration;

use qmesh::durable::{Action, StoredReply, Write};
use qmesh_test_support::{postgres::Server, wait::eventually};

use super::*;
use crate::postgres::connection::Connection;

const PATIENCE: Duration = Duration::from_secs(60);

async fn open(url: &str) -> PostgresTable {
    PostgresTable::open(Postgres::at(url).unwrap().settings, "test.Table").await.unwrap()
}

fn on(key: &str, action: Action) -> Operation {
    Operation { key: key.into(), action }
}

/// Writes `record`, and a reply with that id.
fn write(token: u64, record: &'static str) -> Action {
    let reply = StoredReply { id: record.to_owned(), expires: u64::MAX, bytes: record.into() };
    Action::Write(token, Write { record: Some(record.into()), replies: vec![reply], ..Write::default() })
}

/// Claims the keys in one commit, which gives all of them the same token.
async fn claim(table: &PostgresTable, keys: &[&str]) -> u64 {
    let claims = table.commit(keys.iter().map(|key| on(key, Action::Claim)).collect()).await.unwrap();
    let Applied::Claimed(token, _) = claims[0] else { panic!("{claims:?}") };
    token
}

fn keys(server: &Server) -> String {
    server.query("SELECT string_agg(encode(key, 'escape'), ' ' ORDER BY key) FROM qmesh_entities")
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn each_operation_is_fenced_alone_and_among_others() {
    let server = Server::start();
    let table = open(&server.url()).await;
    let old = claim(&table, &["a", "b", "c"]).await;
    let new = claim(&table, &["a", "b", "c", "d", "e", "f"]).await;
    let all = |token, [w, c, r]: [&str; 3]| {
        vec![on(w, write(token, "x")), on(c, Action::Check(token)), on(r, Action::Release(token))]
    };
    for operation in all(old, ["a", "b", "c"]) {
        assert_eq!(table.commit(vec![operation]).await.unwrap(), [Applied::Fenced]);
    }
    let results = table.commit([all(old, ["a", "b", "c"]), all(new, ["d", "e", "f"])].concat()).await;
    assert_eq!(results.unwrap(), [vec![Applied::Fenced; 3], vec![Applied::Done; 3]].concat());
    assert_eq!(keys(&server), "a b c d e");
    assert_eq!(table.reply("a", "x").await.unwrap(), None);
    assert_eq!(table.reply("d", "x").await.unwrap(), Some("x".into()));
    assert_eq!(table.commit(Vec::new()).await.unwrap(), []);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_commit_reads_only_its_rows_before_the_table_has_statistics() {
    let server = Server::start();
    let table = open(&server.url()).await;
    server.sql(&format!(
        "ALTER TABLE qmesh_entities SET (autovacuum_enabled = off);
         INSERT INTO qmesh_entities SELECT {}, n::text::bytea, 1, now() FROM generate_series(0, 9999) AS n",
        table.store
    ));
    let action = |number| if number < 32 { write(1, "x") } else { Action::Release(1) };
    let results = table.commit((0..64).map(|number| on(&number.to_string(), action(number))).collect()).await;
    assert_eq!(results.unwrap(), vec![Applied::Done; 64]);
    // A backend reports its statistics when it exits.
    drop(table);
    let count = |sum: &str| {
        let query = format!("SELECT {sum} FROM pg_stat_user_tables WHERE relname = 'qmesh_entities'");
        server.query(&query).parse::<u32>().unwrap()
    };
    eventually(PATIENCE, "the statistics are reported", async || count("n_tup_upd") == 32).await;
    let read = count("seq_tup_read + idx_tup_fetch");
    assert!(read <= 2 * 64, "{read} rows");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn only_old_claims_without_a_record_expire() {
    let server = Server::start();
    let table = open(&server.url()).await;
    let token = claim(&table, &["claimed", "deleted", "stored"]).await;
    table.commit(vec![on("deleted", write(token, "x")), on("stored", write(token, "x"))]).await.unwrap();
    table.commit(vec![on("deleted", Action::Write(token, Write::default()))]).await.unwrap();
    server.sql("UPDATE qmesh_entities SET claimed = claimed - interval '25 hours'");
    claim(&table, &["recent"]).await;
    assert_eq!(table.due((0, ""), u64::MAX, 10).await.unwrap(), []);
    table.expire(0, 10).await.unwrap();
    assert_eq!(keys(&server), "recent stored");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_claim_during_an_import_gets_the_imported_record() {
    let server = Server::start();
    let (table, (sender, rows)) = (open(&server.url()).await, qmesh::stream(1));
    let locks = async |granted| {
        let query =
            format!("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted = {granted}");
        eventually(PATIENCE, "the lock is requested", async || server.query(&query) == "1").await;
    };
    let claim = async {
        locks(true).await;
        table.commit(vec![on("a", Action::Claim)]).await.unwrap()
    };
    let send = async {
        locks(false).await;
        sender.send(Row::Entity("a".to_owned(), "imported".into(), None)).await.unwrap();
        sender.finish();
    };
    let (imported, claimed, ()) = tokio::join!(table.import(rows), claim, send);
    imported.unwrap();
    assert!(
        matches!(&claimed[..], [Applied::Claimed(_, Some(record))] if record == "imported"),
        "{claimed:?}"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn reads_follow_the_commits_to_a_promoted_standby() {
    let primary = Server::start();
    let token = claim(&open(&primary.url()).await, &["a"]).await;
    let standby = primary.standby();
    let hosts = format!("{},{}", standby.folder().display(), primary.folder().display());
    let table = open(&format!("host={hosts} user=qmesh dbname=postgres")).await;
    assert_eq!(table.reply("a", "x").await.unwrap(), None);

    // The old primary keeps its connections, but rejects writes.
    standby.promote();
    primary.sql("ALTER SYSTEM SET default_transaction_read_only = on");
    primary.sql("SELECT pg_reload_conf()");
    let commit = async || table.commit(vec![on("a", write(token, "x"))]).await;
    eventually(PATIENCE, "the primary is read-only", async || {
        table.commit(vec![on("other", Action::Claim)]).await.is_err()
    })
    .await;
    assert_eq!(commit().await.unwrap(), [Applied::Done]);
    assert_eq!(table.reply("a", "x").await.unwrap(), Some("x".into()));
}

/// Commits while another transaction holds the row `b`. That one then runs `meanwhile`, and commits.
async fn commit_behind(
    server: &Server,
    table: &PostgresTable,
    operations: Vec<Operation>,
    meanwhile: &str,
) -> Vec<Applied> {
    let other = Box::pin(Connection::open(&table.settings)).await.unwrap();
    let begin =
        "BEGIN; SET LOCAL deadlock_timeout = '1min'; SELECT FROM qmesh_entities WHERE key = 'b' FOR UPDATE";
    other.client.batch_execute(begin).await.unwrap();
    let finish = async {
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        eventually(PATIENCE, "the commit waits", async || server.query(waiting) == "1").await;
        other.client.batch_execute(&format!("{meanwhile}; COMMIT")).await.unwrap();
    };
    tokio::join!(table.commit(operations), finish).0.unwrap()
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_concurrent_claim_fences_a_write_and_survives_a_release() {
    let server = Server::start();
    let (table, new_claim) = (open(&server.url()).await, "UPDATE qmesh_entities SET token = 2");
    let operations = vec![on("b", write(claim(&table, &["b"]).await, "x"))];
    assert_eq!(commit_behind(&server, &table, operations, new_claim).await, [Applied::Fenced]);
    assert_eq!(table.reply("b", "x").await.unwrap(), None);

    let operations = vec![on("b", Action::Release(claim(&table, &["b"]).await))];
    commit_behind(&server, &table, operations, new_claim).await;
    assert_eq!(keys(&server), "b");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_commit_that_loses_a_deadlock_runs_again() {
    let server = Server::start();
    server.sql("ALTER DATABASE postgres SET deadlock_timeout = '3s'");
    let table = open(&server.url()).await;
    let operations = vec![on("a", Action::Claim), on("b", write(claim(&table, &["a", "b"]).await, "x"))];
    let lock_a = "SELECT FROM qmesh_entities WHERE key = 'a' FOR UPDATE";
    let results = commit_behind(&server, &table, operations, lock_a).await;
    assert!(matches!(results[..], [Applied::Claimed(..), Applied::Done]), "{results:?}");
}
