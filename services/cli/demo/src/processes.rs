//! Starts and stops the demo's workers, which are child processes of this program.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, bail};
use qmesh::__cli::hosting::GossipArgs;
use qmesh::Address;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdout, Command},
    sync::mpsc,
    task::JoinSet,
    time::timeout,
};

use crate::worker::Message;

/// Capacity of the message queue. Workers block when it is full.
const MESSAGES_MAX: usize = 1024;

/// Timeout for a worker to start or shut down.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// A message from a worker, or its exit.
#[derive(Debug)]
pub(crate) struct WorkerEvent {
    /// The name of the worker.
    pub(crate) from: String,
    /// `None` if the worker has exited.
    pub(crate) message: Option<Message>,
}

/// The running workers. Dropping this value kills them.
#[derive(Debug)]
pub(crate) struct Processes {
    children: BTreeMap<String, Child>,
    /// The demo's temporary data directory.
    data: PathBuf,
    /// The average duration of a call, in milliseconds.
    pace: u64,
    gossip: GossipArgs,
    /// The address of the first worker, once it listens.
    seed: Option<Address>,
    messages: mpsc::Receiver<WorkerEvent>,
    message_sender: mpsc::Sender<WorkerEvent>,
    /// One task per worker, which forwards the messages on its standard output to `messages`.
    readers: JoinSet<()>,
}

impl Processes {
    pub(crate) fn new(data: &Path, pace: u64, gossip: GossipArgs) -> Self {
        let (message_sender, messages) = mpsc::channel(MESSAGES_MAX);
        let (children, readers) = (BTreeMap::new(), JoinSet::new());
        Self { children, data: data.to_owned(), pace, gossip, seed: None, messages, message_sender, readers }
    }

    /// Starts the worker that is the seed of all others, and waits until it listens.
    pub(crate) async fn start_seed(&mut self, name: &str) -> anyhow::Result<Address> {
        self.start(name)?;
        let received = timeout(START_STOP_TIMEOUT, self.receive()).await;
        let received = received.with_context(|| {
            format!("{name} failed to start; its log ends with: {}", self.last_log_lines(name))
        })?;
        let WorkerEvent { message: Some(Message::Listening(address)), .. } = received else {
            bail!(self.describe_exit(name))
        };
        self.seed = Some(address.clone());
        Ok(address)
    }

    /// Starts another worker.
    pub(crate) fn start(&mut self, name: &str) -> anyhow::Result<()> {
        let program = std::env::current_exe().context("cannot find the path of this executable")?;
        let log =
            File::create(log_path(&self.data, name)).context("cannot write into the demo's directory")?;
        let mut command = Command::new(&program);
        command
            .args(["demo-worker", "--name", name, "--pace", &self.pace.to_string(), "--data"])
            .arg(&self.data)
            .args(["--gossip", &self.gossip.protocol().to_string()]);
        if let Some(seed) = &self.seed {
            command.args(["--seed", &seed.to_string()]);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        // Use a separate process group, so that Ctrl-C reaches only this process, which then stops the
        // workers.
        #[cfg(unix)]
        command.process_group(0);
        let mut child = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        let stdout = child.stdout.take().context("a worker has no standard output")?;
        self.readers.spawn(forward_messages(name.to_owned(), stdout, self.message_sender.clone()));
        self.children.insert(name.to_owned(), child);
        Ok(())
    }

    /// Waits for the next message of any worker.
    ///
    /// # Cancel safety
    /// Cancelling loses no message.
    pub(crate) async fn receive(&mut self) -> WorkerEvent {
        loop {
            // The channel never closes, since this value holds a sender.
            if let Some(received) = self.messages.recv().await {
                return received;
            }
        }
    }

    /// Kills a worker with SIGKILL, so that it cannot shut down.
    pub(crate) fn kill(&mut self, name: &str) -> anyhow::Result<()> {
        let child = self.children.get_mut(name).with_context(|| format!("no process {name} to kill"))?;
        child.start_kill().with_context(|| format!("cannot kill {name}"))
    }

    /// Makes a worker fail each call from now on.
    pub(crate) async fn make_unhealthy(&mut self, name: &str) -> anyhow::Result<()> {
        let input = self.children.get_mut(name).and_then(|child| child.stdin.as_mut());
        let input = input.with_context(|| format!("no process {name} to make unhealthy"))?;
        input.write_all(b"\n").await.with_context(|| format!("cannot write to {name}"))
    }

    /// Describes a worker's unexpected exit.
    pub(crate) fn describe_exit(&self, name: &str) -> String {
        format!("{name} ended unexpectedly; its log ends with: {}", self.last_log_lines(name))
    }

    /// Shuts all workers down, and kills those that take too long.
    pub(crate) async fn shut_down(mut self) -> anyhow::Result<()> {
        for child in self.children.values_mut() {
            drop(child.stdin.take());
        }
        for (name, child) in &mut self.children {
            let stopped = timeout(START_STOP_TIMEOUT, child.wait()).await;
            if stopped.is_err() {
                child.kill().await.with_context(|| format!("cannot kill {name}"))?;
            }
        }
        Ok(())
    }

    /// The last lines of a worker's log.
    fn last_log_lines(&self, name: &str) -> String {
        let log = fs::read_to_string(log_path(&self.data, name)).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        if lines.is_empty() {
            "nothing".to_owned()
        } else {
            lines[lines.len().saturating_sub(3)..].join(" / ")
        }
    }
}

/// Forwards a worker's messages, and finally reports its exit.
async fn forward_messages(from: String, stdout: ChildStdout, to: mpsc::Sender<WorkerEvent>) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let Ok(message) = line.parse() else { continue };
        if to.send(WorkerEvent { from: from.clone(), message: Some(message) }).await.is_err() {
            return;
        }
    }
    drop(to.send(WorkerEvent { from, message: None }).await);
}

fn log_path(data: &Path, name: &str) -> PathBuf {
    data.join(format!("{name}.log"))
}
