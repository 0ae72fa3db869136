//! Starts, restarts and stops the server of `qmesh expose … -- COMMAND`.

use std::{
    convert::Infallible,
    env,
    ffi::OsString,
    io,
    path::Path,
    process::{ExitCode, Stdio},
    time::Duration,
};

use anyhow::Context as _;
use qmesh::NodeRef;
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
    process_group::{ABORT_GRACE, ProcessGroup, SYSTEMD_VARIABLES},
    restarts::Restarts,
    signals::{INTERRUPTED, Signals},
};

/// Time between SIGTERM and SIGKILL after a drain.
const SERVER_STOP_MAX: Duration = Duration::from_secs(10);
/// Timeout of the check for another server. After it, the address counts as free.
const VACANCY_CHECK_MAX: Duration = Duration::from_secs(1);

/// A server's command, and its current process.
pub(super) struct Supervisor {
    command: Command,
    server: Server,
    running: Option<ProcessGroup>,
}

impl Supervisor {
    /// Returns `None` for an empty command.
    pub(super) fn of(words: &[OsString], server: Server) -> Option<Self> {
        let (program, arguments) = words.split_first()?;
        let mut command = executable::command(program);
        command.args(arguments).stdin(Stdio::null()).stdout(io::stderr());
        for (name, _) in env::vars_os() {
            // The settings are meant for this process, and some of them are secret.
            if name.to_string_lossy().starts_with("QMESH_")
                || SYSTEMD_VARIABLES.iter().any(|own| name == *own)
            {
                command.env_remove(name);
            }
        }
        command.envs(host_and_port(&server).map(|(_, port)| ("PORT", port.to_string())));
        Some(Self { command, server, running: None })
    }

    /// Call it before the node starts, which would list any server at the address.
    pub(super) async fn check_address(&self) -> Result<(), Problem> {
        if self.running.is_some() { Ok(()) } else { check_vacant(&self.server).await }
    }

    /// Starts the server before the node, for `work` that needs it. Fails if it exits meanwhile.
    pub(super) async fn start_for<T>(&mut self, work: impl Future<Output = T>) -> anyhow::Result<T> {
        self.check_address().await?;
        tokio::select! {
            biased;
            status = self.start()?.leader.wait() => anyhow::bail!("the server has ended during its start: {}", status?),
            done = work => Ok(done),
        }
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
        self.stop(ABORT_GRACE).await?;
        served.map(|()| code)
    }

    async fn serve(&mut self, node: &mut HostedNode, service: String) -> anyhow::Result<()> {
        if self.running.is_none() {
            self.start()?;
        }
        let subject = format!("the server of {service}");
        let restarts = Restarts::new(NodeRef::from(&node.node), "expose/server".to_owned(), service, subject);
        node.announce()?;
        tokio::select! {
            biased;
            signalled = node.wait_for_signal() => signalled,
            failed = self.supervise(&restarts) => failed,
        }
    }

    /// Runs [`keep_running`](Self::keep_running) in the supervision tree. Its panic does not affect the server.
    async fn supervise(&mut self, restarts: &Restarts) -> anyhow::Result<()> {
        let state = tokio::sync::Mutex::new((self, Ok(())));
        let restarting = restarts.group().supervise(|| async {
            let (supervisor, result) = &mut *state.lock().await;
            let Err(error) = supervisor.keep_running(restarts).await;
            *result = Err(error);
        });
        restarting.await;
        state.into_inner().1
    }

    /// Restarts the server whenever it exits. Cancel safe.
    async fn keep_running(&mut self, restarts: &Restarts) -> anyhow::Result<Infallible> {
        let mut why = String::new();
        loop {
            if let Some(ProcessGroup { leader, .. }) = &mut self.running {
                let status = restarts.observe(leader.wait()).await;
                why = status.context("cannot get the server's exit status")?.to_string();
            }
            let delay = restarts.record_failure("the server", &why);
            self.stop(ABORT_GRACE).await?;
            sleep(delay).await;
            if let Err(problem) = check_vacant(&self.server).await.and_then(|()| self.start().map(drop)) {
                why = problem.to_string();
            }
        }
    }

    /// Messages omit the arguments, which may be secret.
    fn start(&mut self) -> Result<&mut ProcessGroup, Problem> {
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
        Ok(group)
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
        match (host_and_port(server), unix_path(server)) {
            (Some(address), _) => TcpStream::connect(address).await.is_ok(),
            #[cfg(unix)]
            (_, Some(path)) => tokio::net::UnixStream::connect(path).await.is_ok(),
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
        Server::Http(url) => url.unix_path().is_none().then(|| (url.host(), url.port())),
        Server::Tunnel(address) => address.host_and_port(),
    }
}

fn unix_path(server: &Server) -> Option<&Path> {
    match server {
        Server::Http(url) => url.unix_path(),
        Server::Tunnel(qmesh::Address::Unix(path)) => Some(Path::new(path)),
        Server::Tunnel(_) => None,
    }
}
