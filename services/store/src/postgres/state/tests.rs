//! The statements of the table, on a real server.

use futures_util::future::join_all;
use qmesh::durable::{Action, StoredReply, Write};
use qmesh_test_support::{
    postgres::{Pooler, Server},
    wait::eventually,
};

use super::*;
use crate::postgres::dialer;

const PATIENCE: Duration = Duration::from_secs(60);

pub(in crate::postgres) async fn open(url: &str) -> PostgresTable {
    PostgresTable::open(Postgres::at(url).unwrap().new_links().remove(0), "test.Table", None).await.unwrap()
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
    let action = |number| if number < 32 { write(1, "x") } else { Action::Release(1) };
    let operations = Vec::from_iter((0..64).map(|number| on(&number.to_string(), action(number))));
    // The statement is planned while the table is known to be empty.
    server.sql("ALTER TABLE qmesh_entities SET (autovacuum_enabled = off); ANALYZE");
    table.commit(operations.clone()).await.unwrap();
    server.sql(&format!(
        "INSERT INTO qmesh_entities SELECT {}, n::text::bytea, 1, now() FROM generate_series(0, 9999) AS n",
        table.store
    ));
    let results = table.commit(operations).await;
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
async fn only_old_claims_of_others_without_a_record_expire() {
    let server = Server::start();
    let table = open(&server.url()).await;
    let token = claim(&table, &["claimed", "deleted", "stored"]).await;
    table.commit(vec![on("deleted", write(token, "x")), on("stored", write(token, "x"))]).await.unwrap();
    table.commit(vec![on("deleted", Action::Write(token, Write::default()))]).await.unwrap();
    let live = open(&server.url()).await;
    claim(&live, &["live"]).await;
    server.sql("UPDATE qmesh_entities SET claimed = claimed - interval '25 hours'");
    claim(&table, &["recent"]).await;
    assert_eq!(table.due((0, ""), u64::MAX, 10).await.unwrap(), []);
    live.expire(0, 10).await.unwrap();
    table.expire(0, 10).await.unwrap();
    assert_eq!(keys(&server), "live recent stored");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_claim_during_an_import_gets_the_imported_record() {
    let server = Server::start();
    let (table, (sender, rows)) = (open(&server.url()).await, qmesh::stream(1));
    let locks = async |granted| {
        let query = format!(
            "SELECT count(*) FROM pg_locks WHERE objid = {} AND granted = {granted}",
            table.store & 0xffff_ffff
        );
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
        claim(&table, &["other"]).await;
        keys(&standby) == "a other"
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
    let other = Box::pin(dialer::connect(&table.link.settings, &table.link.tasks, 0)).await.unwrap();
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

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn an_update_that_keeps_the_token_fences_no_write() {
    let server = Server::start();
    let table = open(&server.url()).await;
    let operations = vec![on("b", write(claim(&table, &["b"]).await, "x"))];
    let renewal = "UPDATE qmesh_entities SET claimed = now()";
    assert_eq!(commit_behind(&server, &table, operations, renewal).await, [Applied::Done]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_late_attempt_is_fenced_and_so_is_an_entity_whose_write_was_lost() {
    let server = Server::start();
    let table = open(&server.url()).await;
    let token = claim(&table, &["a"]).await;
    let commit = async |record| table.commit(vec![on("a", write(token, record))]).await.unwrap();
    let (first, first_token) = ([on("a", write(token, "1"))], table.committer.tokens().end);
    let (statement, store) = (&statement::Statement::new(&first), table.store);
    let attempt = |connection: Arc<_>| async move {
        Ok(statement.commit(&connection, store, 0, first_token, &counters::Counter::default()).await?.0)
    };
    assert_eq!(commit("1").await, [Applied::Done]);
    assert_eq!(table.link.run(Options::WRITE, attempt).await.unwrap(), [Applied::Done]);
    let restore = server.dump();
    assert_eq!(commit("2").await, [Applied::Done]);
    assert_eq!(table.link.run(Options::WRITE, attempt).await.unwrap(), [Applied::Fenced]);
    server.sql(&restore);
    assert_eq!(commit("3").await, [Applied::Fenced]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn large_commits_are_split_and_prepared_only_without_a_pooler() {
    let server = Server::start_with_tls("hostssl all all 127.0.0.1/32 trust");
    let (pooler, direct) = (Pooler::start(&server, 1), server.url());
    let tls = format!("postgres://qmesh@127.0.0.1:{}/postgres?sslmode=require", server.port());
    let disabled = format!("{direct} prepared_statements=disable");
    for (url, prepared) in [(direct, 3), (tls, 3), (disabled, 0), (pooler.url(), 0)] {
        let table = open(&url).await;
        table.list("", 1).await.unwrap();
        // Some of these records are too large for the result of their claims.
        let content = |key: usize| Bytes::from(vec![7; key * 10]);
        let claims = Vec::from_iter((0..100).map(|key| on(&key.to_string(), Action::Claim)));
        let writes =
            table.commit(claims.clone()).await.unwrap().into_iter().enumerate().map(|(key, claim)| {
                let Applied::Claimed(token, _) = claim else { panic!("{claim:?}") };
                let replies = vec![StoredReply { id: "r".to_owned(), expires: 1, bytes: content(key) }];
                on(
                    &key.to_string(),
                    Action::Write(token, Write { record: Some(content(key)), replies, ..Write::default() }),
                )
            });
        assert_eq!(table.commit(writes.collect()).await.unwrap(), vec![Applied::Done; 100]);
        assert_eq!(server.query("SELECT count(DISTINCT xmin::text) FROM qmesh_entities"), "2");
        for (key, claim) in table.commit(claims).await.unwrap().into_iter().enumerate() {
            assert!(matches!(claim, Applied::Claimed(_, Some(record)) if record == content(key)), "{key}");
        }
        let replies =
            join_all((0..600).map(async |key| table.reply(&key.to_string(), "r").await.unwrap())).await;
        assert!(replies.into_iter().eq((0..600).map(|key| (key < 100).then(|| content(key)))));
        let statements = table.link.query(LOOKUP, "SELECT FROM pg_prepared_statements", &[]).await;
        assert_eq!(statements.unwrap().len(), prepared, "{url}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn long_backups_outlast_the_timeouts_of_the_server_and_an_export_blocks_no_commit() {
    let server = Server::start();
    let pooler = Pooler::start(&server, 4);
    for timeout in ["statement", "idle_in_transaction_session", "idle_session"] {
        server.sql(&format!("ALTER DATABASE postgres SET {timeout}_timeout = '500ms'"));
    }
    let (table, (sender, rows)) = (open(&pooler.url()).await, qmesh::stream(1));
    let all = Vec::from_iter(
        (0..100).map(|key| Row::Entity(format!("'\\{key}"), vec![key; 50_000].into(), Some(1))),
    );
    let send = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        Receiver::of(all.clone()).forward(sender).await.unwrap();
    };
    tokio::join!(table.import(rows), send).0.unwrap();

    let (sender, mut rows) = qmesh::stream(1);
    let receive = async {
        let first = rows.recv().await.unwrap().unwrap();
        let last = r"'\99";
        let written = table.commit(vec![on(last, write(claim(&table, &[last]).await, "x"))]).await;
        assert_eq!(written.unwrap(), [Applied::Done]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        [vec![first], rows.collect().await.unwrap()].concat()
    };
    let export = async { table.export(&sender).await.map(|()| sender.finish()).unwrap() };
    let exported = tokio::join!(receive, export).0;
    assert!(exported.len() == all.len() && all.iter().all(|row| exported.contains(row)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_lookup_reads_only_its_rows_with_the_statistics_of_a_small_table() {
    let server = Server::start();
    let table = open(&server.url()).await;
    let insert = |ids| {
        let columns = format!("{}, 'a', n::text::bytea, 1, 'x'", table.store);
        server.sql(&format!("INSERT INTO qmesh_replies SELECT {columns} FROM generate_series({ids}) AS n"));
    };
    insert("0, 0");
    server.sql("ALTER TABLE qmesh_replies SET (autovacuum_enabled = off); ANALYZE qmesh_replies");
    assert_eq!(table.reply("a", "7").await.unwrap(), None);
    insert("1, 9999");
    assert_eq!(table.reply("a", "7").await.unwrap(), Some("x".into()));
    drop(table);
    let count = |sum: &str| {
        let query = format!("SELECT {sum} FROM pg_stat_user_tables WHERE relname = 'qmesh_replies'");
        server.query(&query).parse::<u32>().unwrap()
    };
    eventually(PATIENCE, "the statistics are reported", async || count("idx_scan") >= 2).await;
    assert_eq!(count("seq_tup_read + idx_tup_fetch"), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_later_format_or_a_missing_table_is_refused() {
    let server = Server::start();
    drop(open(&server.url()).await);
    for (change, advice) in [
        ("UPDATE qmesh_stores SET format = 99", "needs a later version of qmesh"),
        ("DROP TABLE qmesh_replies", "tables are missing (qmesh_replies); restore the database"),
    ] {
        server.sql(change);
        let link = Postgres::at(&server.url()).unwrap().new_links().remove(0);
        let error = PostgresTable::open(link, "test.Table", None).await.map(drop).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
    assert_eq!(server.query("SELECT format FROM qmesh_stores"), "99");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_counter_that_is_removed_for_room_shows_no_rollback() {
    let server = Server::start();
    let table = open(&server.url()).await;
    write_once(&table).await;
    let newer = "n::text::bytea, '0', 99999, '1' FROM generate_series(1, 10000) AS n";
    server.sql(&format!("INSERT INTO qmesh_replies SELECT -{}, {newer}", table.store));
    let other = open(&server.url()).await;
    other.committer.counters.resume(&other.link).await.unwrap();
    let left =
        "SELECT count(*) || ' from day ' || min(expires) FROM qmesh_replies WHERE store < 0 AND key <> ''";
    assert_eq!(server.query(left).trim(), "5001 from day 99999");
    table.due((0, ""), 0, 1).await.unwrap();
    write_once(&table).await;
    assert!(!table.has_rollback());
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn an_import_excuses_the_lost_commits_of_all_nodes_but_no_later_ones() {
    let server = Server::start();
    let (table, importer) = (open(&server.url()).await, open(&server.url()).await);
    let restore = server.dump();
    write_once(&table).await;
    server.sql(&restore);
    importer.import(Receiver::of(Vec::new())).await.unwrap();
    let restore = server.dump();
    table.due((0, ""), 0, 1).await.unwrap();
    write_once(&table).await;
    assert!(!table.has_rollback());
    server.sql(&restore);
    write_once(&table).await;
    assert!(table.has_rollback());
    table.clear_rollback(false);
    write_once(&table).await;
    assert!(!table.has_rollback());
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn an_idle_table_on_postgres_does_not_report_a_loss_that_was_accepted() {
    let server = Server::start();
    let table = open(&server.url()).await;
    write_once(&table).await;
    let restore = server.dump();
    write_once(&table).await;
    server.sql(&restore);
    table.clear_rollback(true);
    write_once(&table).await;
    assert!(!table.has_rollback());
}

async fn write_once(table: &PostgresTable) {
    let token = claim(table, &["a"]).await;
    assert_eq!(table.commit(vec![on("a", write(token, "1"))]).await.unwrap(), [Applied::Done]);
}
