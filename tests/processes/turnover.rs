//! Real processes start, serve and are killed, and no call between the surviving processes fails.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result};
use qmesh::{diagnostics::MeshEvent, prelude::*};
use qmesh_tests::{Background, Over, Process, Stalls, millis, secs, watch, work::WorkClient};
use tokio::time::{Instant, sleep, timeout};

use crate::BINARY;

/// How long a client may still pick an endpoint after its last session to it has closed.
const PICK_DELAY_MAX: Duration = millis(100);

/// How long a new node waits before it declares unresponsive peers dead: twice the failure detector's
/// timeout.
const STARTUP_GRACE: Duration = secs(8);

/// How long a killed node may stay in the directory. Only a Unix socket proves the exit.
const fn removal_max(over: Over) -> Duration {
    match over {
        Over::Unix => secs(2),
        Over::Quic | Over::Tcp => secs(6),
    }
}

/// A client with callers in the background, and an endpoint that is never killed.
struct Fixture {
    /// The transport between the processes.
    over: Over,
    client: Node,
    load: Background,
    data_dir: tempfile::TempDir,
    _survivor: Process,
}

/// Measurements of the removal of a killed node from the client's directory.
struct Removal {
    /// How long the node stayed in the directory.
    after: Duration,
    /// The client's total number of retries at the moment when the node could no longer be picked. A dead
    /// node does not respond, so any later pick would be a failed attempt and would increase that number.
    retries: u64,
}

impl Fixture {
    async fn start(over: Over) -> Result<Self> {
        let data_dir = tempfile::tempdir()?;
        let survivor = Process::start_over(BINARY, data_dir.path(), "stays", over).await?;
        let identity = Identity::dev(data_dir.path())?;
        let client = Node::builder("client").identity(identity);
        let client = client.listen(over.address(data_dir.path(), "client").parse()?).start().await?;
        let work = client.client::<WorkClient>();
        let load = Background::start(4, millis(2), move || {
            let work = work.clone();
            async move { work.pause(1).await }
        });
        load.wait_until_served_by("stays").await;
        // Wait until the client may declare unresponsive peers dead.
        if !matches!(over, Over::Unix) {
            sleep(STARTUP_GRACE).await;
        }
        Ok(Self { over, client, load, data_dir, _survivor: survivor })
    }

    /// Starts an endpoint, calls it, kills it, and keeps calling. Returns how long the dead endpoint stayed
    /// in the directory.
    async fn kill_one(&self, name: &str) -> Result<Duration> {
        let victim = Process::start_over(BINARY, self.path(), name, self.over).await?;
        self.load.wait_until_served_by(name).await;
        watch::session_settled(&self.client, name).await;

        let stalls = Stalls::watch();
        let killed_at = Instant::now();
        victim.kill().await;
        let gone = timeout(secs(20), self.wait_for_removal(name, &stalls)).await;
        let Removal { after, retries } =
            gone.with_context(|| format!("{name} was not removed within 20 seconds"))?;
        let paused = stalls.total();
        assert!(
            after < removal_max(self.over) + paused,
            "{name} stayed for {after:?}, of which the machine paused for {paused:?}"
        );
        self.load.wait_for_answers(50).await;
        let retries_since = self.client.counts().retries - retries;
        let session_survived =
            watch::session_age(&self.client, "stays").is_some_and(|age| age > killed_at.elapsed());
        assert!(session_survived, "the session with a living node was lost");
        assert_eq!(retries_since, 0, "{name} was picked after {PICK_DELAY_MAX:?} without a session");
        Ok(after)
    }

    /// Waits until a killed node is neither in the directory nor has a session.
    async fn wait_for_removal(&self, name: &str, stalls: &Stalls) -> Removal {
        let killed_at = Instant::now();
        let mut known_at = killed_at;
        // `disconnected` holds the time of the first poll that found no session, and the machine's pauses
        // until then.
        let (mut disconnected, mut retries) = (None, None);
        loop {
            let is_known = self.client.nodes().iter().any(|node| node.name == name);
            if is_known {
                known_at = Instant::now();
            }
            if watch::session_age(&self.client, name).is_some() {
                (disconnected, retries) = (None, None);
            } else {
                let (ended_at, paused_before) =
                    *disconnected.get_or_insert_with(|| (Instant::now(), stalls.total()));
                // `PICK_DELAY_MAX` must have passed in two consecutive polls, because `stalls` may detect a
                // pause later than this loop does.
                match retries {
                    _ if ended_at.elapsed() < PICK_DELAY_MAX + (stalls.total() - paused_before) => {
                        retries = None
                    }
                    None => retries = Some(self.client.counts().retries),
                    Some(_) if is_known => {}
                    Some(retries) => return Removal { after: known_at - killed_at, retries },
                }
            }
            sleep(millis(5)).await;
        }
    }

    fn path(&self) -> &Path {
        self.data_dir.path()
    }

    async fn finish(self) -> u64 {
        let tally = self.load.stop().await;
        tally.assert_no_failure();
        self.client.shutdown().await;
        tally.answered()
    }
}

// These tests use one thread, so that `Stalls`, which measures pauses of the machine, sees every pause of the
// callers. `Stalls` would miss a pause of another worker thread, and a delayed retry would then look as if
// the client had picked the dead node too late.
#[tokio::test]
#[ignore = "slow"]
async fn slow_twenty_kills_fail_no_idempotent_call() -> Result<()> {
    Box::pin(kill_repeatedly(Over::Quic, 10)).await
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_kills_over_tcp_fail_no_idempotent_call() -> Result<()> {
    Box::pin(kill_repeatedly(Over::Tcp, 3)).await
}

#[tokio::test]
async fn kills_over_unix_sockets_fail_no_idempotent_call() -> Result<()> {
    Box::pin(kill_repeatedly(Over::Unix, 3)).await
}

async fn kill_repeatedly(over: Over, kills: u32) -> Result<()> {
    // Run two meshes at the same time. In one, the killed node restarts under the same name. In the other,
    // each new node has a new name.
    let run_mesh = async |names: fn(u32) -> String| -> Result<(u64, Duration)> {
        let fixture = Fixture::start(over).await?;
        let mut slowest = millis(0);
        for number in 0..kills {
            slowest = slowest.max(fixture.kill_one(&names(number)).await?);
        }
        Ok((fixture.finish().await, slowest))
    };
    let (same_name, new_names) =
        tokio::join!(run_mesh(|_| "victim".to_owned()), run_mesh(|number| format!("victim-{number}")));
    for (calls, slowest) in [same_name?, new_names?] {
        println!(
            "{kills} kills over {over:?}: {calls} calls, none failed; the dead were gone from the directory after {slowest:?} at most"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_whose_input_closes_shuts_down_gracefully() -> Result<()> {
    let data_dir = tempfile::tempdir()?;
    let process = Process::start(BINARY, data_dir.path(), "brief").await?;
    let identity = Identity::dev(data_dir.path())?;
    let client = Node::builder("client").identity(identity).start().await?;
    let mut events = client.events();
    watch::endpoints(&client, "tests.Work", 1).await;
    process.shut_down().await?;
    let kinds = ["left", "died"];
    let ended = watch::events_until(&mut events, &kinds, |event| kinds.contains(&event.kind()));
    let ended = timeout(secs(10), ended).await.context("the node neither left nor died")?;
    assert_eq!(ended, [MeshEvent::Left { peer: "brief".to_owned() }]);
    client.shutdown().await;
    Ok(())
}
