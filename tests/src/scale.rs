//! Measures an idle mesh of real processes on one host: the time to converge, the idle CPU time, the time to
//! detect a killed node, and the time to recover from an overload.

use std::{
    fmt,
    io::Write as _,
    path::Path,
    process::Stdio,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail, ensure};
use qmesh::prelude::*;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::{Child, ChildStdin, Command},
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

/// The first argument of a process that is one of the nodes.
pub const MEMBER: &str = "--member";

/// Timeout for the nodes to discover each other.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for the nodes to detect a killed node.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// During the simulated overload, the processes are stopped, and groups of them take turns to run for this
/// long.
const TIME_SLICE: Duration = Duration::from_millis(400);
/// The number of groups that take turns during the overload.
const OVERLOAD_GROUPS: usize = 20;

/// The unit of CPU time in `/proc` on Linux.
const TICKS_PER_S: u64 = 100;

/// The parameters of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The number of processes, each with one node.
    pub nodes: usize,
    /// The time that the mesh idles before its CPU time is measured. Unused sessions close during this time.
    pub settle: Duration,
    /// The duration of the CPU time measurement.
    pub measure: Duration,
    /// The duration of the final overload.
    pub overload: Duration,
}

/// The measurements of one mesh.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Figures {
    /// The number of processes.
    pub nodes: usize,
    /// Seconds from the start of the last process until each node knows all others.
    pub agree_s: f64,
    /// Total idle CPU time of all processes, in milliseconds per second.
    pub cpu_ms_per_s: f64,
    /// Average resident memory of an idle process, in MiB.
    pub resident_mib: f64,
    /// Milliseconds from the kill of a process until the first node no longer lists it.
    pub first_notice_ms: f64,
    /// Milliseconds until no node lists the killed one.
    pub last_notice_ms: f64,
    /// Seconds from the end of an overload until every node stably lists all others.
    pub recover_s: f64,
}

/// A process with one node.
struct Member {
    number: usize,
    child: Child,
    _stdin: ChildStdin,
    /// The number of nodes in the member's directory.
    node_count: usize,
    /// The time at which `node_count` last changed, in nanoseconds since the Unix epoch.
    changed_at: u64,
}

/// A line of output from a member.
struct CountReport {
    member: usize,
    node_count: usize,
    at: u64,
}

/// Starts the processes from this binary, and measures them.
///
/// # Errors
/// Fails if the nodes do not converge, or a process exits.
pub async fn measure(plan: Plan) -> Result<Figures> {
    let data_dir = tempfile::tempdir()?;
    let (report_sender, mut reports) = mpsc::channel(1024);
    let mut members = Vec::new();
    for number in 0..plan.nodes {
        members.push(start(data_dir.path(), number, report_sender.clone())?);
    }
    let last_start = now();
    let agreed = until_all_list(&mut members, &mut reports, plan.nodes, CONVERGENCE_TIMEOUT).await;
    let agreed_at = agreed.context("the nodes did not discover each other")?;
    sleep(plan.settle).await;

    let (before, started_at) = (cpu_time(&members)?, Instant::now());
    sleep(plan.measure).await;
    let cpu = (cpu_time(&members)? - before).as_secs_f64() / started_at.elapsed().as_secs_f64();
    let resident = members.iter().map(resident_bytes).sum::<Result<u64>>()?;
    while let Ok(report) = reports.try_recv() {
        ensure!(
            report.node_count == plan.nodes,
            "a node lists {} nodes at rest, not {}",
            report.node_count,
            plan.nodes
        );
    }

    let mut killed = members.swap_remove(plan.nodes / 2);
    let killed_at = now();
    killed.child.kill().await?;
    let noticed = until_all_list(&mut members, &mut reports, plan.nodes - 1, DETECTION_TIMEOUT).await;
    let last_notice = noticed.context("the kill was not detected")?;
    let first_notice = members.iter().map(|member| member.changed_at).min().unwrap_or(last_notice);
    // Delayed heartbeats must not bring the killed node back.
    sleep(plan.settle).await;
    if let Ok(report) = reports.try_recv() {
        bail!("after the kill, a node lists {} nodes, not {}", report.node_count, plan.nodes - 1);
    }
    let recover_s = measure_recovery(&mut members, &mut reports, plan).await?.as_secs_f64();
    let millis = |at: u64| at.saturating_sub(killed_at) as f64 / 1e6;
    Ok(Figures {
        nodes: plan.nodes,
        agree_s: agreed_at.saturating_sub(last_start) as f64 / 1e9,
        cpu_ms_per_s: cpu * 1e3,
        resident_mib: resident as f64 / plan.nodes as f64 / f64::from(1 << 20),
        first_notice_ms: millis(first_notice),
        last_notice_ms: millis(last_notice),
        recover_s,
    })
}

/// Simulates an overloaded host: each process runs for a twentieth of the time, in bursts that are seconds
/// apart. Returns the time that the mesh then takes to converge permanently.
async fn measure_recovery(
    members: &mut [Member],
    reports: &mut mpsc::Receiver<CountReport>,
    plan: Plan,
) -> Result<Duration> {
    let signal_all = |members: &[Member], signal| members.iter().try_for_each(|member| member.signal(signal));
    signal_all(members, Signal::STOP)?;
    let ends_at = Instant::now() + plan.overload;
    for group in members.chunks(members.len().div_ceil(OVERLOAD_GROUPS)).cycle() {
        if Instant::now() >= ends_at {
            break;
        }
        signal_all(group, Signal::CONT)?;
        sleep(TIME_SLICE).await;
        signal_all(group, Signal::STOP)?;
    }
    signal_all(members, Signal::CONT)?;
    let (overload_ended_at, nodes) = (now(), members.len());
    // A node is falsely declared dead only after a long silence, so the quiet period must be longer than
    // that.
    let quiet_period = plan.settle.max(plan.overload);
    let recovering = async {
        loop {
            let agreed_at = until_all_list(members, reports, nodes, CONVERGENCE_TIMEOUT).await?;
            match timeout(quiet_period, reports.recv()).await {
                Ok(line) => line.context("all processes have ended")?.apply(members),
                Err(_elapsed) => {
                    return Ok(Duration::from_nanos(agreed_at.saturating_sub(overload_ended_at)));
                }
            }
        }
    };
    timeout(CONVERGENCE_TIMEOUT + quiet_period, recovering)
        .await
        .context("the mesh does not recover from an overload")?
}

/// The `main` of a member process. It prints the number of nodes that it lists whenever that changes, and
/// exits when its standard input closes.
///
/// # Errors
/// Fails if the node does not start.
pub async fn member(data_dir: &str, name: &str) -> Result<()> {
    let node = Node::builder(name).identity(Identity::dev(data_dir)?).start().await?;
    let (mut watch, mut stdin, mut ignored) = (node.directory().watch(), tokio::io::stdin(), Vec::new());
    let report = async {
        let mut node_count = 0;
        loop {
            watch.next().await;
            let current_count = node.directory().snapshot().nodes().len();
            if current_count != node_count {
                node_count = current_count;
                // Stop on a write error: the parent stops reading only if it has abandoned the measurement.
                if writeln!(std::io::stdout(), "{node_count} {}", now()).is_err() {
                    return;
                }
            }
        }
    };
    tokio::select! {
        () = report => {}
        _ended = stdin.read_to_end(&mut ignored) => {}
    }
    Ok(())
}

fn start(data_dir: &Path, number: usize, report_sender: mpsc::Sender<CountReport>) -> Result<Member> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(MEMBER).arg(data_dir).arg(format!("node-{number}"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().context("a node failed to start")?;
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    let mut lines = BufReader::new(stdout.context("the output is not piped")?).lines();
    crate::spawn(async move {
        while let Ok(Some(line)) = lines.next_line().await {
            let Some((node_count, at)) = line.split_once(' ') else { return };
            let (Ok(node_count), Ok(at)) = (node_count.parse(), at.parse()) else { return };
            if report_sender.send(CountReport { member: number, node_count, at }).await.is_err() {
                return;
            }
        }
    });
    Ok(Member {
        number,
        child,
        _stdin: stdin.context("the input is not piped")?,
        node_count: 0,
        changed_at: 0,
    })
}

/// Waits until each member lists this many nodes. Returns the time at which the last member did.
async fn until_all_list(
    members: &mut [Member],
    reports: &mut mpsc::Receiver<CountReport>,
    node_count: usize,
    limit: Duration,
) -> Result<u64> {
    let agreeing = async {
        while members.iter().any(|member| member.node_count != node_count) {
            reports.recv().await.context("all processes have ended")?.apply(members);
        }
        anyhow::Ok(())
    };
    let Ok(agreed) = timeout(limit, agreeing).await else {
        let mut counts: Vec<_> = members.iter().map(|member| member.node_count).collect();
        counts.sort_unstable();
        bail!("not within {limit:?}: the nodes list {counts:?} nodes, not {node_count}");
    };
    agreed?;
    Ok(members.iter().map(|member| member.changed_at).max().unwrap_or(0))
}

/// Returns the total CPU time of all members so far.
fn cpu_time(members: &[Member]) -> Result<Duration> {
    let ticks = |member: &Member| -> Result<u64> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", member.id()?))?;
        // Skip the program name, which is in brackets and may contain spaces.
        let fields = stat.rsplit_once(')').context("no program name")?.1;
        let fields: Vec<_> = fields.split_whitespace().collect();
        let field =
            |at: usize| fields.get(at).context("too few fields")?.parse::<u64>().context("not a number");
        Ok(field(11)? + field(12)?)
    };
    let ticks = members.iter().map(ticks).sum::<Result<u64>>()?;
    Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_S))
}

fn resident_bytes(member: &Member) -> Result<u64> {
    crate::process::resident_bytes_of(&member.id()?.to_string())
}

/// Nanoseconds since the Unix epoch, from a clock that all processes share.
fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

impl CountReport {
    fn apply(self, members: &mut [Member]) {
        if let Some(member) = members.iter_mut().find(|member| member.number == self.member) {
            (member.node_count, member.changed_at) = (self.node_count, self.at);
        }
    }
}

impl Member {
    fn signal(&self, signal: Signal) -> Result<()> {
        let id = Pid::from_raw(self.id()?.try_into()?).context("no process has the id 0")?;
        Ok(kill_process(id, signal)?)
    }

    fn id(&self) -> Result<u32> {
        self.child.id().context("a process has ended")
    }
}

// === impl Figures ===

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, agree_s, cpu_ms_per_s, resident_mib, first_notice_ms, last_notice_ms, recover_s } =
            self;
        writeln!(f, "{nodes} processes, each with a node:")?;
        writeln!(f, "  {agree_s:.1} s after the last start, each node knows all others")?;
        writeln!(f, "  {cpu_ms_per_s:.0} ms of processor time per second at rest, all together")?;
        writeln!(f, "  {resident_mib:.0} MiB of memory for each")?;
        writeln!(
            f,
            "  a kill is noticed after {first_notice_ms:.0} ms, and by all after {last_notice_ms:.0} ms"
        )?;
        write!(f, "  {recover_s:.1} s after an overload, each node knows all others again")
    }
}
