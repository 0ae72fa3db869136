//! Sessions between a process and its child, over standard input and output.
//!
//! The parent dials, and the child listens. Both speak TLS as over any other path, so each knows who
//! the other is. The session ends with either process.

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
pub struct StdioEndpoint(Arc<Process>);

/// What the listener, the dialer and the session of one endpoint share.
struct Process {
    sessions: Sessions,
    other: Mutex<Other>,
    closed: CancellationToken,
}

/// Who is at the other end.
enum Other {
    /// A child that is started with each dial.
    Command(Box<Command>),
    /// Somebody who runs already.
    Running(Box<dyn ByteStream>),
    /// Somebody with whom there is or was a session.
    Taken,
}

#[derive(Debug)]
struct StdioDialer(Arc<Process>);

#[derive(Debug)]
struct StdioListener(Arc<Process>);

// === impl StdioEndpoint ===

impl StdioEndpoint {
    /// The end of a parent. Each dial starts the command anew, with its standard input and output for
    /// the session. Its standard error is as the command says.
    ///
    /// The child learns of the end of a session by the end of its input. With
    /// [`kill_on_drop`](Command::kill_on_drop), it is killed then.
    ///
    /// # Errors
    /// [`BindError::Config`] if a setting is invalid.
    pub fn of_command(
        mut command: Command,
        credentials: Credentials,
        config: StreamConfig,
    ) -> Result<Self, BindError> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Self::new(Other::Command(Box::new(command)), credentials, config)
    }

    /// The end of a parent whose child runs already. It can be dialled once.
    ///
    /// # Errors
    /// [`BindError`] if a setting is invalid, or the standard input and output of the child are not
    /// piped, or are in use.
    pub fn of_child(child: Child, credentials: Credentials, config: StreamConfig) -> Result<Self, BindError> {
        let stream = ChildStream::new(child).ok_or_else(|| {
            let why = "the child needs `stdin(Stdio::piped())` and `stdout(Stdio::piped())`";
            failed(io::Error::new(io::ErrorKind::InvalidInput, why))
        })?;
        Self::new(Other::Running(Box::new(stream)), credentials, config)
    }

    /// The end of a child: takes the standard input and output of this process, for one session with
    /// its parent. From then on, what else the process prints goes to standard error.
    ///
    /// # Errors
    /// [`BindError`] if a setting is invalid, or no parent is there. Nothing has changed.
    pub fn of_parent(credentials: Credentials, config: StreamConfig) -> Result<Self, BindError> {
        config.validate()?;
        Self::new(Other::Running(Box::new(parent::take().map_err(failed)?)), credentials, config)
    }

    /// The end of any two streams, such as pipes that this process has inherited. It can be dialled
    /// once, or listen to one peer.
    ///
    /// # Errors
    /// [`BindError::Config`] if a setting is invalid.
    pub fn of_streams(
        input: impl AsyncRead + Send + Unpin + 'static,
        output: impl AsyncWrite + Send + Unpin + 'static,
        credentials: Credentials,
        config: StreamConfig,
    ) -> Result<Self, BindError> {
        Self::new(Other::Running(Box::new(Pipes::new(input, output))), credentials, config)
    }

    fn new(other: Other, credentials: Credentials, config: StreamConfig) -> Result<Self, BindError> {
        config.validate()?;
        let sessions = Sessions::new(Arc::new(Tls::new(credentials)), config);
        Ok(Self(Arc::new(Process { sessions, other: Mutex::new(other), closed: CancellationToken::new() })))
    }

    /// Accepts the parent. There is only one.
    #[must_use]
    pub fn listener(&self) -> Arc<dyn Listener> {
        Arc::new(StdioListener(Arc::clone(&self.0)))
    }

    /// Dials the child, by the address [`Address::Stdio`].
    #[must_use]
    pub fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(StdioDialer(Arc::clone(&self.0)))
    }

    /// Uses a renewed certificate from the next handshake on. Existing sessions stay open.
    ///
    /// # Errors
    /// [`IdentityError::OtherKey`] if the certificate belongs to another key. Nothing has changed
    /// then.
    pub fn renew(&self, credentials: Credentials) -> Result<(), IdentityError> {
        self.0.sessions.renew(credentials)
    }

    /// Ends the session with [`CloseCode::SHUTDOWN`](crate::CloseCode::SHUTDOWN) and accepts no more.
    pub fn close(&self) {
        self.0.closed.cancel();
        self.0.sessions.close();
    }

    /// Resolves once the session has ended and the other side has been informed: at most a second
    /// after [`close`](Self::close).
    ///
    /// # Cancel safety
    /// Cancelling changes nothing.
    pub async fn wait_idle(&self) {
        self.0.sessions.wait_idle().await;
    }
}

fn failed(source: io::Error) -> BindError {
    BindError::Socket { address: Address::Stdio, source }
}

fn ends() -> Ends {
    Ends { local: Address::Stdio, remote: Address::Stdio, process: None }
}

// === impl Process ===

impl Process {
    /// Takes the way to the other side, or starts the child.
    fn reach(&self) -> Result<Box<dyn ByteStream>, String> {
        let mut other = self.other.lock();
        if let Other::Command(command) = &mut *other {
            let program = command.as_std().get_program().to_string_lossy().into_owned();
            let child = command.spawn().map_err(|error| format!("`{program}` does not start: {error}"))?;
            let stream = ChildStream::new(child).expect("its input and output are piped");
            return Ok(Box::new(stream));
        }
        match std::mem::replace(&mut *other, Other::Taken) {
            Other::Running(stream) => Ok(stream),
            Other::Command(_) | Other::Taken => Err("there is or was a session over these pipes".to_owned()),
        }
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({:?})", self.sessions)
    }
}

// === listener and dialer ===

#[async_trait]
impl Listener for StdioListener {
    async fn accept(&self) -> Option<Incoming> {
        let is_waiting = matches!(&*self.0.other.lock(), Other::Running(_)) && !self.0.closed.is_cancelled();
        let stream = is_waiting.then(|| self.0.reach().ok()).flatten();
        let Some(stream) = stream else {
            self.0.closed.cancelled().await;
            return None;
        };
        let own = Arc::clone(&self.0);
        let handshake = Box::pin(async move { own.sessions.accept_over(stream, ends()).await });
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
        let reached = self.0.reach();
        let stream = reached.map_err(|reason| DialError::Transport { address: address.clone(), reason })?;
        self.0.sessions.dial_over(stream, ends(), address, expected).await
    }
}
