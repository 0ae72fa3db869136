//! Publishes the functions of a qtalk program, and reconnects whenever its session ends.

use std::{ffi::OsString, fmt, future::pending, io, process::ExitCode, time::Duration};

use qmesh::{
    Backoff,
    server::{ServeError, TaskGroup},
};
use qmesh_gateway::qtalk::publish::{PeerMethod, Publication, PublishError, Publisher};
use qmesh_qtalk::{Address, Dialer, Peer, SessionError};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::OutputFormat,
};
use tokio::time::{Instant, sleep};

use super::Args;
use crate::{
    executable,
    hosted_node::{HostedNode, NodeSpec},
    peer::{self, PeerFormat},
    process::Process,
};

/// Backoff before reconnecting.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// How to reach the program.
pub(super) enum QtalkProgram {
    Listening(Address),
    /// A command to run as a child process, with its arguments.
    Child(OsString, Vec<OsString>),
}

/// A qtalk program, and the name and methods under which it is published.
struct ImportedProgram {
    program: QtalkProgram,
    dialer: Dialer,
    peer_format: PeerFormat,
    name: String,
    methods: Vec<PeerMethod>,
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The first connection fails, the methods cannot be published, or the node does not start.
pub(super) async fn run(
    program: QtalkProgram,
    args: Args,
    process: Process,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let Args {
        service,
        methods,
        peer_format,
        server_ca,
        server_token,
        check_every,
        grpc,
        instance,
        node,
        gateway,
        ..
    } = args;
    let Some(name) = service.filter(|_| !methods.is_empty()) else {
        let what = "a qtalk program does not describe itself, so it needs --as and --method";
        return Err(Problem::usage(what)
            .hint("for example: --as text.Tools --method 'svc.Upper(text)'")
            .into());
    };
    if check_every.is_some() {
        return Err(Problem::usage("--check-every applies only to gRPC; qtalk has no health checks").into());
    }
    if let Some(flag) = grpc.first_given() {
        return Err(Problem::usage(format!("{flag} applies only to gRPC, not to a qtalk program")).into());
    }
    let dialer = match &program {
        QtalkProgram::Listening(address) => {
            peer::dialer(address, server_ca.as_deref(), server_token.as_deref())?
        }
        QtalkProgram::Child(..) if server_ca.is_none() && server_token.is_none() => Dialer::new(),
        QtalkProgram::Child(..) => {
            return Err(
                Problem::usage("--server-ca and --server-token do not apply to a child process").into()
            );
        }
    };
    let imported = ImportedProgram { program, dialer, peer_format, name, methods };
    let peer = imported
        .connect()
        .await
        .map_err(|error| peer::unreachable(&imported.program, &error, Exit::Failed))?;
    let spec = NodeSpec { name: "import", services: &[imported.name.as_str()], gateway: &gateway };
    let hosted =
        Box::pin(HostedNode::start(node, process, spec, output, |node| instance.apply(node))).await?;
    let publisher = Publisher::new(&hosted.node);
    let publication = imported.publish(&publisher, &peer).await.map_err(|error| match error {
        PublishError::SessionEnded => {
            Problem::new(Exit::Failed, format!("{} has ended its session", imported.program))
        }
        other => Problem::usage(other.to_string()),
    })?;
    // The session outlasts a restart of the loop.
    let session = tokio::sync::Mutex::new((peer, publication));
    let group = qmesh::NodeRef::from(&hosted.node).task_group("import/qtalk");
    let republishing = group.supervise(|| async {
        let (peer, publication) = &mut *session.lock().await;
        imported.republish_forever(&group, &publisher, peer, publication).await;
    });
    tokio::select! {
        ended = Box::pin(hosted.run()) => ended,
        () = republishing => unreachable!("the loop never returns"),
    }
}

impl ImportedProgram {
    async fn connect(&self) -> io::Result<Peer> {
        let session = match &self.program {
            QtalkProgram::Listening(address) => self.dialer.dial(address).await?,
            QtalkProgram::Child(program, arguments) => {
                let mut command = executable::command(program);
                command.args(arguments);
                // Use a separate process group, so that Ctrl-C does not kill the child before its calls in
                // flight have finished.
                #[cfg(unix)]
                command.process_group(0);
                #[cfg(windows)]
                command.creation_flags(crate::process_group::CREATE_NEW_PROCESS_GROUP);
                self.dialer.spawn(command)?
            }
        };
        Ok(self.peer_format.peer(session))
    }

    async fn publish(&self, publisher: &Publisher, peer: &Peer) -> Result<Publication, PublishError> {
        publisher.publish(&self.name, self.methods.iter().cloned(), peer.clone()).await
    }

    /// Reconnects and republishes the program whenever its session ends, until the node stops.
    async fn republish_forever(
        &self,
        group: &TaskGroup,
        publisher: &Publisher,
        peer: &mut Peer,
        publication: &mut Publication,
    ) {
        let (program, mut backoff) = (&self.program, BACKOFF);
        loop {
            let connected_at = Instant::now();
            publication.ended().await;
            let why = peer.closed().await;
            if let SessionError::Panicked(message) = &why {
                group.report_panic(&message.to_string());
            }
            tracing::warn!(target: "qmesh::import", %program, %why, "the session has ended; reconnecting");
            backoff.reset_if_stable(connected_at.elapsed());
            (*peer, *publication) = loop {
                sleep(backoff.next_delay(rand::random())).await;
                let why = match self.connect().await {
                    Ok(peer) => match self.publish(publisher, &peer).await {
                        Ok(publication) => break (peer, publication),
                        Err(PublishError::Serve(ServeError::Stopping)) => return pending().await,
                        Err(error) => error.to_string(),
                    },
                    Err(error) => error.to_string(),
                };
                tracing::info!(target: "qmesh::import", %program, why, "reconnecting failed");
            };
        }
    }
}

// === impl QtalkProgram ===

/// Omits a child's arguments, which may hold secrets.
impl fmt::Display for QtalkProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listening(address) => address.fmt(f),
            Self::Child(program, _) => program.display().fmt(f),
        }
    }
}
