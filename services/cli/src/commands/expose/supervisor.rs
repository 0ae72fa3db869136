//! Starts, restarts and stops the server of `qmesh expose … -- COMMAND`.

use std::{
    convert::Infallible,
    env,
    ffi::OsString,
    io,
    process::{ExitCode, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::Context as _;
use qmesh::{Backoff, NodeRef, diagnostics::Warning};
use qmesh_terminal::exit::Problem;
use tokio::{
    net::TcpStream,
    process::Command,
    time::{sleep, timeout},
};

use crate::{
    executable,
    hosted_node::HostedNode,
    parse::plain::Server,
    process_group::ProcessGroup,
    signals::{INTERRUPTED, Signals},
};

/// The delays before restarts. A server that has run for the longest of them is stable.
const RESTART: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// Failures without a stable run between them that count as a crash loop.
const CRASH_LOOP_MIN: u32 = 3;
/// Time between SIGTERM and SIGKILL after a drain.
const SERVER_STOP_MAX: Duration = Duration::from_secs(10);
/// Time between SIGTERM and SIGKILL after a second signal, and for the processes that a crashed server leaves.
const SERVER_ABORT_MAX: Duration = Duration::from_secs(1);
/// Timeout of the check for another server. After it, the address counts as free.
const VACANCY_CHECK_MAX: Duration = Duration::from_secs(1);
/// Prefixes of the variables that are meant for this process: its settings, some of which are secret, and systemd's.
const OWN_VARIABLES: [&str; 4] = ["QMESH_", "NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];

/// A server's command, and its current process.
pub(super) struct Supervisor {
    command: Command,
    server: Server,
    running: Option<ProcessGroup>,
    /// The description of the current crash loop, for `qmesh doctor`.
    crash_loop: Arc<Mutex<Option<String>>>,
}

impl Supervisor {
    /// Returns `None` for an empty command. Call it before the node starts, which would list any server at the address.
    pub(super) async fn of(words: &[OsString], server: Server) -> Result<Option<Self>, Problem> {
        let Some((program, arguments)) = words.split_first() else { return Ok(None) };
        check_vacant(&server).await?;
        let mut command = executable::command(program);
        command.args(arguments).stdin(Stdio::null()).stdout(io::stderr());
        for (name, _) in env::vars_os() {
            if OWN_VARIABLES.iter().any(|own| name.to_string_lossy().starts_with(own)) {
                command.env_remove(name);
            }
        }
        command.envs(host_and_port(&server).map(|(_, port)| ("PORT", port.to_string())));
        Ok(Some(Self { command, server, running: None, crash_loop: Arc::default() }))
    }

    /// Runs the server until a signal arrives. Then drains the node, and stops the server.
    pub(super) async fn run(mut self, mut node: HostedNode, service: String) -> anyhow::Result<ExitCode> {
        let served = self.serve(&mut node, service).await;
        let mut code = node.shut_down_after(async {}).await;
        if self.running.is_some() && code != ExitCode::from(INTERRUPTED) {
            let mut signals = Signals::listen()?;
            tracing::info!(target: "qmesh::cli", "stopping the server");
            tokio::select! {
                biased;
                stopped = self.stop(SERVER_STOP_MAX) => stopped?,
                _ = signals.next() => code = ExitCode::from(INTERRUPTED),
            }
        }
        self.stop(SERVER_ABORT_MAX).await?;
        served.map(|()| code)
    }

    async fn serve(&mut self, node: &mut HostedNode, service: String) -> anyhow::Result<()> {
        self.start()?;
        let (node_ref, crash_loop) = (NodeRef::from(&node.node), Arc::clone(&self.crash_loop));
        node_ref.diagnostics().add_check(move || {
            Vec::from_iter(crash_loop.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(|what| {
                Warning {
                    about: service.clone(),
                    what: format!("the server of {service} {what}"),
                    advice: "read its output in the node's log; it must stay in the foreground".to_owned(),
                }
            }))
        });
        node.announce()?;
        tokio::select! {
            biased;
            signalled = node.wait_for_signal() => signalled,
            Err(error) = self.keep_running(&node_ref) => Err(error),
        }
    }

    /// Restarts the server whenever it exits. Cancel safe.
    async fn keep_running(&mut self, node: &NodeRef) -> anyhow::Result<Infallible> {
        let (mut backoff, mut failures, mut why) = (RESTART, 0_u32, String::new());
        let report = {
            let crash_loop = Arc::clone(&self.crash_loop);
            move |what| *crash_loop.lock().unwrap_or_else(PoisonError::into_inner) = what
        };
        loop {
            if let Some(ProcessGroup { leader, .. }) = &mut self.running {
                if timeout(RESTART.max(), leader.wait()).await.is_err() {
                    (backoff, failures) = (RESTART, 0);
                    report(None);
                }
                why = leader.wait().await.context("cannot get the server's exit status")?.to_string();
            }
            failures = failures.saturating_add(1);
            let what = if failures < CRASH_LOOP_MIN {
                format!("has ended ({why})")
            } else {
                format!("is in a crash loop: it has failed {failures} times in a row ({why})")
            };
            let delay = backoff.next_delay(node.random());
            tracing::warn!(target: "qmesh::cli", "the server {what}; restarting it in {delay:.1?}");
            report((failures >= CRASH_LOOP_MIN).then_some(what));
            self.stop(SERVER_ABORT_MAX).await?;
            sleep(delay).await;
            if let Err(problem) = check_vacant(&self.server).await.and_then(|()| self.start()) {
                why = problem.to_string();
            }
        }
    }

    /// Messages omit the arguments, which may be secret.
    fn start(&mut self) -> Result<(), Problem> {
        let group = self.running.insert(ProcessGroup::spawn(&mut self.command).map_err(|error| {
            Problem::usage(format!("cannot start {}: {error}", self.command.as_std().get_program().display()))
                .hint(if cfg!(windows) {
                    r#"write .\NAME for a program in this directory; for a shell line, write -- cmd /C "LINE""#
                } else {
                    "check the program's name and permissions; for a shell line, write -- sh -c 'LINE'"
                })
        })?);
        // Windows would need a job object, and so unsafe code.
        #[cfg(unix)]
        if let Err(error) = group.guard() {
            tracing::warn!(target: "qmesh::cli", %error, "cannot run /bin/sh: the server stays if qmesh is killed");
        }
        tracing::info!(target: "qmesh::cli", pid = group.leader.id(), "the server has started");
        Ok(())
    }

    /// Cancel safe.
    async fn stop(&mut self, grace: Duration) -> anyhow::Result<()> {
        if let Some(group) = &mut self.running {
            group.stop(grace).await.context("the server cannot be stopped")?;
        }
        self.running = None;
        Ok(())
    }
}

/// Fails if a server already accepts connections at the address, since it would pass the health checks.
async fn check_vacant(server: &Server) -> Result<(), Problem> {
    let accepts = async {
        match (server, host_and_port(server)) {
            (_, Some(address)) => TcpStream::connect(address).await.is_ok(),
            #[cfg(unix)]
            (Server::Tunnel(qmesh::Address::Unix(path)), _) => {
                tokio::net::UnixStream::connect(path).await.is_ok()
            }
            _ => false,
        }
    };
    if timeout(VACANCY_CHECK_MAX, accepts).await.unwrap_or(false) {
        return Err(Problem::usage("another process already listens on the server's address")
            .hint("stop it, choose another address, or expose it without a command"));
    }
    Ok(())
}

fn host_and_port(server: &Server) -> Option<(&str, u16)> {
    match server {
        Server::Http(url) => Some((url.host(), url.port())),
        Server::Tunnel(address) => address.host_and_port(),
    }
}
