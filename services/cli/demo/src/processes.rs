//! Starts and stops the demo's workers, which are child processes of this program.

use std::{
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, bail};
use qmesh::Address;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStderr, ChildStdout, Command},
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};

use crate::worker::{Fault, Message};

/// Capacity of the message queue. Workers block when it is full.
const MESSAGES_MAX: usize = 1024;

/// How many lines of a worker's log are kept for an error message.
const LOG_LINES: usize = 3;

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
    /// The last lines of each worker's log. A file would stay empty when the disk is full.
    logs: BTreeMap<String, watch::Receiver<VecDeque<String>>>,
    /// The demo's temporary data directory.
    data: PathBuf,
    /// The average duration of a call, in milliseconds.
    pace: u64,
    /// The address of the first worker, once it listens.
    seed: Option<Address>,
    messages: mpsc::Receiver<WorkerEvent>,
    message_sender: mpsc::Sender<WorkerEvent>,
    /// One task per worker, which reads its messages and its log, and then reports its exit.
    readers: JoinSet<()>,
}

impl Processes {
    pub(crate) fn new(data: &Path, pace: u64) -> Self {
        let (message_sender, messages) = mpsc::channel(MESSAGES_MAX);
        let (children, readers) = (BTreeMap::new(), JoinSet::new());
        Self {
            children,
            logs: BTreeMap::new(),
            data: data.to_owned(),
            pace,
            seed: None,
            messages,
            message_sender,
            readers,
        }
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
        let mut command = Command::new(&program);
        command
            .args(["demo-worker", "--name", name, "--pace", &self.pace.to_string(), "--data"])
            .arg(&self.data);
        if let Some(seed) = &self.seed {
            command.args(["--seed", &seed.to_string()]);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        // Use a separate process group, so that Ctrl-C reaches only this process, which then stops the
        // workers.
        #[cfg(unix)]
        command.process_group(0);
        let mut child = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        let stdout = child.stdout.take().context("a worker has no standard output")?;
        let stderr = child.stderr.take().context("a worker has no standard error")?;
        let (log_tx, log_rx) = watch::channel(VecDeque::new());
        let from = name.to_owned();
        let events = self.message_sender.clone();
        self.readers.spawn(async move {
            tokio::join!(forward_messages(&from, stdout, &events), keep_last_lines(stderr, &log_tx));
            drop(events.send(WorkerEvent { from, message: None }).await);
        });
        self.logs.insert(name.to_owned(), log_rx);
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

    /// Gives a worker a fault from now on.
    pub(crate) async fn inject(&mut self, name: &str, fault: Fault) -> anyhow::Result<()> {
        let input = self.children.get_mut(name).and_then(|child| child.stdin.as_mut());
        let input = input.with_context(|| format!("no process {name} for the fault"))?;
        input.write_all(&[fault as u8]).await.with_context(|| format!("cannot write to {name}"))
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
        let lines = Vec::from_iter(self.logs.get(name).into_iter().flat_map(|log| log.borrow().clone()));
        if lines.is_empty() { "nothing".to_owned() } else { lines.join(" / ") }
    }
}

async fn forward_messages(from: &str, stdout: ChildStdout, to: &mpsc::Sender<WorkerEvent>) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let Ok(message) = line.parse() else { continue };
        if to.send(WorkerEvent { from: from.to_owned(), message: Some(message) }).await.is_err() {
            return;
        }
    }
}

async fn keep_last_lines(stderr: ChildStderr, log: &watch::Sender<VecDeque<String>>) {
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        log.send_modify(|last| {
            if last.len() == LOG_LINES {
                last.pop_front();
            }
            last.push_back(line);
        });
    }
}
