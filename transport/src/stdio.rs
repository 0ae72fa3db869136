//! Sessions between a process and its child, over standard input and output.
//!
//! The parent dials, and the child listens. They use mutual TLS as on any other path, so both are
//! authenticated. The session closes when either process exits.

mod child;
mod parent;
mod pipes;

use std::{fmt, io, process::Stdio, sync::Arc};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    process::{Child, Command},
};
use tokio_util::sync::CancellationToken;

use self::{child::ChildStream, pipes::Pipes};
use crate::{
    Address, BindError, Credentials, DialError, Dialer, IdentityError, Incoming, Listener, NodeId, Session,
    StreamConfig,
    sniff::ByteStream,
    stream::{Ends, Sessions},
    tls::Tls,
};

/// One end of the pipes between a process and its child. Cheap to clone.
///
/// The parent starts the child, and dials it:
///
/// ```no_run
/// use qmesh_transport::{Address, Credentials, Dialer, StdioEndpoint, StreamConfig};
/// use tokio::process::Command;
///
/// # async fn parent(credentials: Credentials) -> Result<(), Box<dyn std::error::Error>> {
/// let worker = StdioEndpoint::of_command(Command::new("worker"), credentials, StreamConfig::local())?;
/// let session = worker.dialer().dial(&Address::Stdio, None).await?;
/// # Ok(())
/// # }
/// ```
///
/// The child listens:
///
/// ```no_run
/// use qmesh_transport::{Credentials, Listener, StdioEndpoint, StreamConfig};
///
/// # async fn child(credentials: Credentials) -> Result<(), Box<dyn std::error::Error>> {
/// let endpoint = StdioEndpoint::of_parent(credentials, StreamConfig::local())?;
/// let parent = endpoint.listener().accept().await.expect("it is open").handshake().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct StdioEndpoint(Arc<EndpointState>);

/// State shared by the listener, the dialer and the session of one endpoint.
struct EndpointState {
    sessions: Sessions,
    other_process: Mutex<OtherProcess>,
    closed: CancellationToken,
}

/// The process at the other end.
enum OtherProcess {
    /// A child that is spawned for each dial.
    Command(Box<Command>),
    /// A process that is already running.
    Running(Box<dyn ByteStream>),
    /// The stream has already been used for a session.
    Taken,
}

#[derive(Debug)]
struct StdioDialer(Arc<EndpointState>);

#[derive(Debug)]
struct StdioListener(Arc<EndpointState>);

// === impl StdioEndpoint ===

impl StdioEndpoint {
    /// Creates a parent endpoint. Each dial spawns `command`, and runs the session over its standard input
    /// and output. Standard error stays as configured in `command`.
    ///
    /// When the session closes, the child sees the end of its input. With
    /// [`kill_on_drop`](Command::kill_on_drop), it is also killed.
    ///
    /// # Errors
    /// [`BindError::Config`] if a setting is invalid.
    pub fn of_command(
        mut command: Command,
        credentials: Credentials,
        config: StreamConfig,
    ) -> Result<Self, BindError> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Self::new(OtherProcess::Command(Box::new(command)), credentials, config)
    }

    /// Creates a parent endpoint for a child that is already running. It can be dialled once.
    ///
    /// # Errors
    /// [`BindError`] if a setting is invalid, or the standard input and output of the child are not
    /// piped, or are in use.
    pub fn of_child(child: Child, credentials: Credentials, config: StreamConfig) -> Result<Self, BindError> {
        let stream = ChildStream::new(child).ok_or_else(|| {
            let why = "the child needs `stdin(Stdio::piped())` and `stdout(Stdio::piped())`";
            bind_error(io::Error::new(io::ErrorKind::InvalidInput, why))
        })?;
        Self::new(OtherProcess::Running(Box::new(stream)), credentials, config)
    }

    /// Creates a child endpoint, which takes over this process's standard input and output for one session
    /// with its parent. Anything that the process prints afterwards goes to standard error.
    ///
    /// # Errors
    /// [`BindError`] if a setting is invalid, or standard input and output are not pipes to a parent. They
    /// are then left unchanged.
    pub fn of_parent(credentials: Credentials, config: StreamConfig) -> Result<Self, BindError> {
        config.validate()?;
        Self::new(OtherProcess::Running(Box::new(parent::take().map_err(bind_error)?)), credentials, config)
    }

    /// Creates an endpoint over any two streams, such as pipes that this process has inherited. It can be
    /// dialled once, or accept one peer.
    ///
    /// # Errors
    /// [`BindError::Config`] if a setting is invalid.
    pub fn of_streams(
        input: impl AsyncRead + Send + Unpin + 'static,
        output: impl AsyncWrite + Send + Unpin + 'static,
        credentials: Credentials,
        config: StreamConfig,
    ) -> Result<Self, BindError> {
        Self::new(OtherProcess::Running(Box::new(Pipes::new(input, output))), credentials, config)
    }

    fn new(
        other_process: OtherProcess,
        credentials: Credentials,
        config: StreamConfig,
    ) -> Result<Self, BindError> {
        config.validate()?;
        let sessions = Sessions::new(Arc::new(Tls::new(credentials)), config);
        Ok(Self(Arc::new(EndpointState {
            sessions,
            other_process: Mutex::new(other_process),
            closed: CancellationToken::new(),
        })))
    }

    /// Returns a listener that accepts a single peer, the parent.
    #[must_use]
    pub fn listener(&self) -> Arc<dyn Listener> {
        Arc::new(StdioListener(Arc::clone(&self.0)))
    }

    /// Returns a dialer that reaches the child at [`Address::Stdio`].
    #[must_use]
    pub fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(StdioDialer(Arc::clone(&self.0)))
    }

    /// Uses a renewed certificate from the next handshake on. Existing sessions stay open.
    ///
    /// # Errors
    /// [`IdentityError::OtherKey`] if the certificate belongs to another key. The old certificate stays in
    /// use.
    pub fn renew(&self, credentials: Credentials) -> Result<(), IdentityError> {
        self.0.sessions.renew(credentials)
    }

    /// Closes the session with [`CloseCode::SHUTDOWN`](crate::CloseCode::SHUTDOWN) and stops accepting new
    /// ones.
    pub fn close(&self) {
        self.0.closed.cancel();
        self.0.sessions.close();
    }

    /// Waits until the session has closed and the peer has been notified, which takes at most a second after
    /// [`close`](Self::close).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_idle(&self) {
        self.0.sessions.wait_idle().await;
    }
}

fn bind_error(source: io::Error) -> BindError {
    BindError::Socket { address: Address::Stdio, source }
}

/// Returns the local and remote addresses (the two ends) of a stream over pipes.
fn ends() -> Ends {
    Ends { local: Address::Stdio, remote: Address::Stdio, process: None }
}

// === impl EndpointState ===

impl EndpointState {
    /// Takes the stream to the other process, or spawns the child.
    fn take_stream(&self) -> Result<Box<dyn ByteStream>, String> {
        let mut other_process = self.other_process.lock();
        if let OtherProcess::Command(command) = &mut *other_process {
            let program = command.as_std().get_program().to_string_lossy().into_owned();
            let child = command.spawn().map_err(|error| format!("`{program}` failed to start: {error}"))?;
            let stream = ChildStream::new(child).expect("the command has piped input and output");
            return Ok(Box::new(stream));
        }
        match std::mem::replace(&mut *other_process, OtherProcess::Taken) {
            OtherProcess::Running(stream) => Ok(stream),
            OtherProcess::Command(_) | OtherProcess::Taken => {
                Err("these pipes have already been used for a session".to_owned())
            }
        }
    }
}

impl fmt::Debug for EndpointState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({:?})", self.sessions)
    }
}

// === listener and dialer ===

#[async_trait]
impl Listener for StdioListener {
    async fn accept(&self) -> Option<Incoming> {
        let is_waiting = matches!(&*self.0.other_process.lock(), OtherProcess::Running(_))
            && !self.0.closed.is_cancelled();
        let stream = is_waiting.then(|| self.0.take_stream().ok()).flatten();
        let Some(stream) = stream else {
            self.0.closed.cancelled().await;
            return None;
        };
        let state = Arc::clone(&self.0);
        let handshake = Box::pin(async move { state.sessions.accept_over(stream, ends()).await });
        Some(Incoming { remote_address: Address::Stdio, handshake })
    }

    fn local_address(&self) -> Address {
        Address::Stdio
    }

    fn close(&self) {
        self.0.closed.cancel();
    }
}

#[async_trait]
impl Dialer for StdioDialer {
    async fn dial(&self, address: &Address, expected: Option<NodeId>) -> Result<Arc<dyn Session>, DialError> {
        if *address != Address::Stdio {
            return Err(DialError::Scheme(address.clone()));
        }
        let taken = self.0.take_stream();
        let stream = taken.map_err(|reason| DialError::Transport { address: address.clone(), reason })?;
        self.0.sessions.dial_over(stream, ends(), address, expected).await
    }
}
