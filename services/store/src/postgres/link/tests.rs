//! Long waits and paused nodes, for entities and mailboxes alike.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use qmesh::{
    Receiver,
    durable::{Action, Applied, Operation, Row, Table as _, Write},
};
use qmesh_test_support::{
    postgres::{Pooler, Server},
    wait::eventually,
};
use tokio::{
    io::{AsyncReadExt as _, copy},
    net::{UnixListener, UnixStream},
    sync::Notify,
    task::JoinSet,
    time::{self, timeout},
};

use super::Options;
use crate::{
    Postgres,
    mailbox::{Batch, Change, RowKey, Seq, Store as _},
    postgres::state::{PostgresTable, tests::open},
};

const PATIENCE: Duration = Duration::from_secs(60);
/// More than the buffers of a socket hold.
const LARGE: usize = 2 << 20;

/// A node's entity `a` and mailbox `a`.
struct Stores {
    table: PostgresTable,
    mailboxes: Postgres,
}

impl Stores {
    async fn open(url: &str) -> Self {
        let mut mailboxes = Postgres::at(url).unwrap();
        mailboxes.open(None).await.unwrap();
        Self { table: open(url).await, mailboxes }
    }

    async fn write_both(&mut self, bytes: usize) {
        tokio::join!(write_entity(&self.table, bytes), write_mailbox(&mut self.mailboxes, 1, bytes));
    }
}

async fn write_entity(table: &PostgresTable, bytes: usize) {
    let commit = async |action| table.commit(vec![Operation { key: "a".into(), action }]).await.unwrap();
    let [Applied::Claimed(token, _)] = commit(Action::Claim).await[..] else { panic!("no claim") };
    let write = Write { record: Some(vec![1; bytes].into()), ..Write::default() };
    assert_eq!(commit(Action::Write(token, write)).await, [Applied::Done]);
}

/// Loads the mailbox, and then writes and reads a row.
async fn write_mailbox(store: &mut Postgres, entry_bytes: usize, body_bytes: usize) {
    store.load("a").await.unwrap();
    let key = RowKey { mailbox: "a".into(), seq: Seq::default() };
    let [entry, body] = [entry_bytes, body_bytes].map(|bytes| Bytes::from(vec![1; bytes]));
    let changes = vec![(key.clone(), Change::Set { entry, body: Some(body) })];
    assert_eq!(store.apply(Batch { changes, reads: vec![key], is_synced: true }).await.unwrap().lost, []);
}

/// Relays connections, each for at most `bytes` to the server and from it. To the server, the node then seems paused.
async fn relay(server: &Server, listener: &UnixListener, bytes: [u64; 2], paused: &Arc<Notify>) {
    let mut tasks = JoinSet::new();
    loop {
        let node = listener.accept().await.unwrap().0.into_split();
        let backend = UnixStream::connect(server.file(".s.PGSQL.5432")).await.unwrap().into_split();
        for ((from, mut to), bytes) in [(node.0, backend.1), (backend.0, node.1)].into_iter().zip(bytes) {
            let (mut from, paused) = (from.take(bytes), Arc::clone(paused));
            tasks.spawn(async move {
                if copy(&mut from, &mut to).await.is_ok_and(|copied| copied == bytes) {
                    paused.notify_one();
                }
                pending::<()>().await;
            });
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn the_server_probes_idle_connections_unless_it_has_its_own_setting() {
    let server = Server::start_with_tls("host all all 127.0.0.1/32 trust");
    server.sql("ALTER ROLE ada SET tcp_keepalives_interval = 7");
    let store = Postgres::at(&format!("postgres://ada@127.0.0.1:{}/postgres", server.port())).unwrap();
    let show = "SELECT current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval')";
    let rows = store.databases[0].link.query(Options::READ, show, &[]).await.unwrap();
    assert_eq!([0, 1].map(|column| rows[0].get::<_, &str>(column)), ["5", "7"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_node_that_pauses_in_a_large_transfer_blocks_nobody() {
    let server = Server::start();
    let listener = UnixListener::bind(server.file(".s.PGSQL.1")).unwrap();
    let (mut other, sending, receiving) =
        (Stores::open(&server.url()).await, [100_000, u64::MAX], [u64::MAX, 100_000]);
    for (case, bytes) in [
        ("entity", sending),
        ("entity", receiving),
        ("message", sending),
        ("message", receiving),
        ("load", receiving),
        ("export", receiving),
        ("import", sending),
    ] {
        write_entity(&other.table, LARGE).await;
        write_mailbox(&mut other.mailboxes, if case == "load" { LARGE } else { 1 }, LARGE).await;
        let node = async {
            let Stores { table, mut mailboxes } = Stores::open(&format!("{} port=1", server.url())).await;
            let row = Row::Entity("a".to_owned(), vec![1; LARGE].into(), None);
            match case {
                "entity" => write_entity(&table, LARGE).await,
                "export" => table.export(&qmesh::stream(1).0).await.unwrap(),
                "import" => table.import(Receiver::of([row])).await.unwrap(),
                _ => write_mailbox(&mut mailboxes, 1, LARGE).await,
            }
        };
        let paused = Arc::default();
        let mut running = Box::pin(async { tokio::join!(node, relay(&server, &listener, bytes, &paused)) });
        tokio::select! {
            _ = &mut running => unreachable!(),
            paused = timeout(PATIENCE, paused.notified()) => paused.expect(case),
        }
        timeout(PATIENCE, other.write_both(1)).await.expect(case);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer; .ci/run runs it"]
async fn minutes_behind_a_lock_or_an_absent_standby_leave_no_statements_and_fail_nothing() {
    let server = Server::start();
    server.configure("max_prepared_transactions = 1");
    server.restart();
    let pooler = Pooler::start(&server, 20);
    let lock =
        ["BEGIN; LOCK qmesh_entities, qmesh_mailboxes; PREPARE TRANSACTION 'lock'", "COMMIT PREPARED 'lock'"];
    let standby = ["ALTER SYSTEM SET synchronous_standby_names = 'absent'", "ALTER SYSTEM RESET ALL"];
    for url in [server.url(), pooler.url()] {
        let mut stores = Stores::open(&url).await;
        for (event, [begin, end]) in [("relation", lock), ("SyncRep", standby)] {
            // The checkpointer is the process that applies `synchronous_standby_names`.
            let run = |sql| [sql, "SELECT pg_reload_conf()", "CHECKPOINT"].map(|sql| server.sql(sql));
            run(begin);
            let time_out = async {
                let mut since = "-infinity".to_owned();
                for _ in 0..3 {
                    let query = format!(
                        "SELECT count(*), min(xact_start) > '{since}' FROM pg_stat_activity WHERE wait_event = '{event}'"
                    );
                    eventually(PATIENCE, "only the new attempts wait", async || {
                        server.query(&query) == "2|t"
                    })
                    .await;
                    since = server.query("SELECT now()");
                    time::pause();
                    time::advance(Duration::from_secs(61)).await;
                    time::resume();
                }
            };
            let mut writing = pin!(stores.write_both(1));
            tokio::select! {
                () = &mut writing => panic!("confirmed despite {event}"),
                () = time_out => {}
            }
            run(end);
            writing.await;
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn commits_leave_a_running_primary_whose_synchronous_standby_was_promoted() {
    let primary = Server::start();
    primary.configure("synchronous_standby_names = '*'");
    primary.restart();
    let standby = primary.standby();
    standby.sql("ALTER SYSTEM SET synchronous_standby_names = ''");
    standby.sql("SELECT pg_reload_conf()");
    let mut stores = Stores::open(&format!("{} host={}", primary.url(), standby.folder().display())).await;
    standby.promote();
    let time_out = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        eventually(PATIENCE, "both commits wait", async || primary.query(waiting) == "2").await;
        time::pause();
        time::advance(super::FIRST_TIMEOUT).await;
        time::resume();
    };
    tokio::join!(stores.write_both(1), time_out);
    assert_eq!(standby.query("SELECT count(record) FROM qmesh_entities, qmesh_rows"), "1");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_connection_that_panics_is_reported_and_replaced() {
    let server = Server::start();
    let mut stores = Stores::open(&server.url()).await;
    let mesh = qmesh::testing::Mesh::builder().nodes(1).build().await;
    let node = mesh.node(0);
    for (name, group) in
        [("entities", stores.table.task_group()), ("mailboxes", stores.mailboxes.task_group())]
    {
        qmesh::NodeRef::from(&node).adopt_group(name, &group.unwrap());
        assert!(node.inject_panic(&format!("node/{name}")));
    }
    stores.write_both(1).await;
    assert_eq!(node.tree().iter().filter(|actor| actor.last_panic.is_some()).count(), 2);
}
