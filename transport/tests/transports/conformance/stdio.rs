//! Pipes under test, like those between a process and its child. Each dial creates a pair of pipes.

use std::{
    io::{PipeReader, PipeWriter, Write as _, pipe},
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use qmesh_transport::{
    Address, Credentials, DialError, Dialer, Incoming, Listener, NodeId, Session, SessionClosed,
    StdioEndpoint,
};
use tokio::{
    net::unix::pipe::{Receiver, Sender},
    sync::mpsc,
};
use tokio_util::sync::CancellationToken;

use super::{Endpoint, Fixture, TcpFixture, bind_in_runtime, tcp::config, websocket::mesh_client_hello};

/// The endpoints of a test. A dial reaches the newest endpoint other than the dialer.
#[derive(Default)]
pub(crate) struct StdioFixture(Arc<Mutex<Vec<mpsc::Sender<Pipes>>>>);

/// One end of a pair of pipes.
#[derive(Debug)]
struct Pipes {
    input: PipeReader,
    output: PipeWriter,
}

#[derive(Debug)]
struct PipeListener {
    credentials: Credentials,
    pipes: tokio::sync::Mutex<mpsc::Receiver<Pipes>>,
    closed: CancellationToken,
}

#[derive(Debug)]
struct PipeDialer {
    credentials: Credentials,
    /// The index of this dialer's own endpoint in `endpoints`.
    number: usize,
    endpoints: Arc<Mutex<Vec<mpsc::Sender<Pipes>>>>,
}

impl Pipes {
    fn pair() -> [Self; 2] {
        let (ours, theirs) = (pipe().unwrap(), pipe().unwrap());
        [Self { input: ours.0, output: theirs.1 }, Self { input: theirs.0, output: ours.1 }]
    }

    fn endpoint(self, credentials: &Credentials) -> StdioEndpoint {
        let input = Receiver::from_owned_fd(self.input.into()).unwrap();
        let output = Sender::from_owned_fd(self.output.into()).unwrap();
        StdioEndpoint::of_streams(input, output, credentials.clone(), config()).unwrap()
    }
}

impl Fixture for StdioFixture {
    const CHANNELS_MAX: usize = TcpFixture::CHANNELS_MAX;
    const STALL_BYTES_MAX: usize = TcpFixture::STALL_BYTES_MAX;
    const IDLE_TIMEOUT: Duration = TcpFixture::IDLE_TIMEOUT;
    const KILLED: SessionClosed = SessionClosed::Cut;
    const RESTARTED: SessionClosed = SessionClosed::Cut;

    fn bind(&self, _name: &str, credentials: Credentials) -> Endpoint {
        bind_in_runtime(|| {
            let (sender, pipes) = mpsc::channel(8);
            let mut endpoints = self.0.lock().unwrap();
            endpoints.push(sender);
            let (number, endpoints) = (endpoints.len() - 1, Arc::clone(&self.0));
            let dialer = PipeDialer { credentials: credentials.clone(), number, endpoints };
            let pipes = tokio::sync::Mutex::new(pipes);
            let listener = PipeListener { credentials, pipes, closed: CancellationToken::new() };
            (Arc::new(listener), Arc::new(dialer))
        })
    }

    fn rebind(&self, _crashed: &Address, credentials: Credentials) -> Endpoint {
        self.bind("again", credentials)
    }

    fn unused_address(&self) -> Address {
        Address::Stdio
    }

    fn is_not_listening(error: &DialError) -> bool {
        // Over pipes, a process that has exited looks like one that rejects the session.
        matches!(error, DialError::RefusedByPeer { .. })
    }

    async fn stall_handshake(&self, _address: &Address) {
        let [mut ours, theirs] = Pipes::pair();
        ours.output.write_all(&mesh_client_hello()).unwrap();
        let newest = self.0.lock().unwrap().last().unwrap().clone();
        newest.send(theirs).await.unwrap();
        // The pipes stay open until the process exits.
        std::mem::forget(ours);
    }
}

#[async_trait]
impl Listener for PipeListener {
    async fn accept(&self) -> Option<Incoming> {
        let mut pipes = self.pipes.lock().await;
        let Some(Some(next)) = self.closed.run_until_cancelled(pipes.recv()).await else {
            pipes.close();
            return None;
        };
        next.endpoint(&self.credentials).listener().accept().await
    }

    fn local_address(&self) -> Address {
        Address::Stdio
    }

    fn close(&self) {
        self.closed.cancel();
    }
}

#[async_trait]
impl Dialer for PipeDialer {
    async fn dial(&self, address: &Address, expected: Option<NodeId>) -> Result<Arc<dyn Session>, DialError> {
        let [ours, theirs] = Pipes::pair();
        let other = {
            let endpoints = self.endpoints.lock().unwrap();
            let mut others = endpoints.iter().enumerate().filter(|(number, _)| *number != self.number);
            others.next_back().map(|(_, other)| other.clone())
        };
        if let Some(other) = other {
            // This fails if the other endpoint has stopped listening, which closes its end of the pipes.
            drop(other.send(theirs).await);
        } else {
            drop(theirs);
        }
        ours.endpoint(&self.credentials).dialer().dial(address, expected).await
    }
}
