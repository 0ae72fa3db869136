//! Connections to PostgreSQL that break, and servers that restart or are replaced.

use std::{path::PathBuf, sync::Arc};

use qmesh_services::store::Store as _;
use qmesh_test_support::postgres::Server;
use qmesh_test_support::wait::eventually;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
};

use super::{assert_fails, open, try_open, try_write, write, written};
use crate::scene::secs;

/// A proxy between a store and its server. It handles one connection at a time.
struct Relay {
    listener: UnixListener,
    url: String,
    target: PathBuf,
}

/// Where a relay closes a connection.
#[derive(Clone, Copy, PartialEq)]
enum Cut {
    BeforeCommit,
    AfterCommit,
}

impl Relay {
    fn to(server: &Server) -> Self {
        let listener = UnixListener::bind(server.file(".s.PGSQL.1")).unwrap();
        let target = server.file(&format!(".s.PGSQL.{}", server.port()));
        Self { listener, url: format!("{} port=1", server.url()), target }
    }

    /// Relays `complete_transactions` transactions of the next connection, and closes it during the following
    /// transaction.
    async fn relay_then_cut(&self, complete_transactions: usize, cut: Cut) {
        let (mut client, _) = self.listener.accept().await.unwrap();
        let mut server = UnixStream::connect(&self.target).await.unwrap();
        let (mut up, mut down, mut commits) = (Vec::new(), Vec::new(), 0);
        while commits <= complete_transactions {
            tokio::select! {
                biased;
                read = client.read_buf(&mut up) => assert_ne!(read.unwrap(), 0),
                read = server.read_buf(&mut down) => assert_ne!(read.unwrap(), 0),
            }
            commits += usize::from(up.ends_with(b"COMMIT\0"));
            if commits > complete_transactions && cut == Cut::BeforeCommit {
                return;
            }
            server.write_all(&std::mem::take(&mut up)).await.unwrap();
            client.write_all(&std::mem::take(&mut down)).await.unwrap();
        }
        while !down.windows(7).any(|tag| tag == b"COMMIT\0") {
            assert_ne!(server.read_buf(&mut down).await.unwrap(), 0);
        }
    }
}

fn url_of_both(first: &Server, second: &Server) -> String {
    format!("host={},{} user=qmesh dbname=postgres", first.folder().display(), second.folder().display())
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_store_reconnects_to_postgres_and_stays_fenced() {
    let server = Server::start();
    server.sql("ALTER DATABASE postgres SET idle_session_timeout = '300ms'");
    let mut store = open(&format!("{} application_name=store", server.url())).await;
    eventually(secs(60), "the server has closed the store's idle connection", async || {
        server.query("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'store'") == "0"
    })
    .await;
    write(&mut store, 1).await;
    server.restart();
    write(&mut store, 2).await;

    server.restart();
    let mut next = open(&server.url()).await;
    assert_eq!(try_write(&mut store, 3).await.unwrap().lost, [Arc::from("a")]);
    write(&mut next, 4).await;
    assert_eq!(written(&server), "1 2 4");

    server.crash();
    tokio::time::pause();
    assert_fails(try_write(&mut next, 5).await, "unavailable for 90 s");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn the_outcome_of_an_unanswered_postgres_commit_is_resolved() {
    use Cut::{AfterCommit, BeforeCommit};
    let server = Server::start();
    let relay = Relay::to(&server);
    // Each case lists the point at which each attempt is interrupted, whether another store then takes over
    // the mailbox, and whether the row is expected to be written.
    let cases: [(&[Cut], bool, bool); 5] = [
        (&[BeforeCommit], false, true),
        (&[BeforeCommit], true, false),
        (&[AfterCommit], true, true),
        (&[AfterCommit, BeforeCommit], true, true),
        (&[BeforeCommit, AfterCommit], true, true),
    ];
    for (at, (cuts, is_taken, is_written)) in (0..).zip(cases) {
        let relaying = async {
            // Opening and loading are two transactions each.
            relay.relay_then_cut(4, cuts[0]).await;
            for cut in &cuts[1..] {
                relay.relay_then_cut(0, *cut).await;
            }
            if is_taken {
                open(&server.url()).await;
            }
            relay.relay_then_cut(1, BeforeCommit).await;
        };
        let applied = tokio::select! {
            biased;
            applied = async { try_write(&mut open(&relay.url).await, at).await } => applied.unwrap(),
            () = Box::pin(relaying) => panic!("case {at} ran more transactions than expected"),
        };
        let rows = server.query(&format!("SELECT count(*) FROM qmesh_rows WHERE at = {at}"));
        assert_eq!((applied.lost.is_empty(), rows == "1"), (is_written, is_written), "case {at}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn unresponsive_or_read_only_postgres_hosts_are_skipped_and_lost_commits_are_detected() {
    let primary = Server::start();
    let silent = Relay::to(&primary);
    assert_fails(try_open(&format!("{} connect_timeout=1", silent.url)).await, "connect_timeout");
    let folder = primary.folder().display();
    let mut store =
        open(&format!("host={folder},{folder} port=1,5432 user=qmesh dbname=postgres connect_timeout=2"))
            .await;
    write(&mut store, 1).await;

    let standby = primary.standby();
    assert_fails(try_open(&standby.url()).await, "does not allow writes");
    let mut store = open(&url_of_both(&standby, &primary)).await;
    write(&mut store, 2).await;
    eventually(secs(60), "the standby has both messages", async || written(&standby) == "1 2").await;
    standby.promote();
    write(&mut store, 3).await;
    // The old primary keeps its connections, but rejects writes.
    primary.sql("ALTER SYSTEM SET default_transaction_read_only = on");
    primary.sql("SELECT pg_reload_conf()");
    eventually(secs(60), "the primary is read-only", async || {
        primary.query("SHOW transaction_read_only") == "on"
    })
    .await;
    assert_fails(try_write(&mut store, 4).await, "has lost 1 commits");
    store.open(None).await.unwrap();
    assert_eq!(store.load("a").await.unwrap().len(), 2);
    write(&mut store, 5).await;
    assert_eq!((written(&primary), written(&standby)), ("1 2 3".to_owned(), "1 2 5".to_owned()));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_restore_of_postgres_from_before_the_first_commit_of_a_node_is_noticed() {
    let server = Server::start();
    let mut store = open(&server.url()).await;
    write(&mut store, 1).await;
    server.sql("DELETE FROM qmesh_rows; DELETE FROM qmesh_mailboxes WHERE name <> 'qmesh store id'");
    assert_fails(try_write(&mut store, 2).await, "has lost");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_takeover_during_a_postgres_transaction_fences_its_changes() {
    let server = Server::start();
    server.configure("max_prepared_transactions = 1");
    server.restart();
    let mut store = open(&server.url()).await;
    server
        .sql("BEGIN; UPDATE qmesh_mailboxes SET holder = 1 WHERE name = 'a'; PREPARE TRANSACTION 'takeover'");
    let take_over = async {
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        eventually(secs(60), "the write waits", async || server.query(waiting) == "1").await;
        server.sql("COMMIT PREPARED 'takeover'");
    };
    let applied = tokio::join!(try_write(&mut store, 1), take_over).0.unwrap();
    assert_eq!((applied.lost, applied.rows, written(&server)), (vec!["a".into()], vec![None], String::new()));
}
