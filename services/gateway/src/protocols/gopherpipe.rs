//! GopherPipe's unary calls: the port for Go programs that speak `TCP_LITE` and gob.
//!
//! # Modules, in reading order
//! - this module, `frames`: connection handling and framing
//! - `call`, `envelope`: one call, from request payload to response payload
//! - `gob`: Go's `encoding/gob`
//! - `arguments`, `answer`, `names`: gob as a contract's JSON, and a response as gob

mod answer;
mod arguments;
mod call;
mod envelope;
mod frames;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod gob;
mod names;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use qmesh::{
    Code,
    outside::{
        PortTls,
        gopher_pipe::{Header, Kind},
        wrong_port::{Expected, Guard},
    },
};
use qmesh_ingress::Named;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::coop::consume_budget,
    time::{Instant, sleep, timeout},
};

use self::frames::{FrameError, Frames};
use crate::{
    dispatch::{
        access::{CERTIFIED_AGE_MAX, Peer},
        shared::Shared,
        status::Status,
    },
    http::certificate::Certificate,
};

/// Memory reserved for each connection: its task and its buffers.
pub(crate) const CONNECTION_BYTES: usize = 32 << 10;

const PLAINTEXT_REJECTION: &str = "this port speaks TLS to other hosts: use tls.Dial";
const UNAUTHENTICATED_REJECTION: &str = "the caller is unauthenticated: present a certificate of the mesh, \
    or configure the port to admit such callers with ?as=NAME or --without-proof NAME";

/// An authenticated connection.
struct Connection<'a, S> {
    shared: &'a Arc<Shared>,
    /// The authenticated caller, and the expiry time of its credentials.
    authenticated: Named,
    frames: Frames<S>,
}

/// Serves a connection until it closes. `default_identity` is the port's own identity for callers without a
/// certificate, if any.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    certificate: Arc<Certificate>,
    default_identity: Option<Named>,
    stream: TcpStream,
    remote: SocketAddr,
) {
    let _counted = shared.counters.gopherpipe_connections.reserve(1, usize::MAX);
    if let Err(error) =
        Box::pin(handshake_and_serve(&shared, &certificate, default_identity, stream, remote)).await
    {
        shared.counters.count_broken_connection();
        tracing::debug!(target: "qmesh::gateway", %remote, %error, "a GopherPipe connection failed");
    }
}

async fn handshake_and_serve(
    shared: &Arc<Shared>,
    certificate: &Certificate,
    default_identity: Option<Named>,
    stream: TcpStream,
    remote: SocketAddr,
) -> Result<(), FrameError> {
    let time = shared.limits.handshake_time;
    let account = shared.memory.budget.address(remote.ip()).lasting();
    let _reservation = account.reserve(CONNECTION_BYTES).map_err(io::Error::other)?;
    let is_on_loopback = Peer::is_on_loopback(&stream, remote)?;
    // A local program may connect long before its first call, so time it out only when more than half of the
    // connection slots are in use. Other hosts must use TLS, whose handshake starts immediately.
    let timed_out =
        async { if is_on_loopback { slots_run_low(shared, time).await } else { sleep(time).await } };
    let detected = tokio::select! {
        biased;
        () = shared.draining() => None,
        peer = Peer::detect(&stream, remote) => peer?,
        () = timed_out => return Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    };
    let Some(mut peer) = detected else { return Ok(()) };
    if peer.is_plaintext {
        return Box::pin(serve_frames(shared, stream, peer, default_identity)).await;
    }
    let mesh = shared.node.credentials();
    let tls = match certificate.current() {
        Some(port_certificate) => PortTls::Own(port_certificate, mesh),
        None => PortTls::Mesh(mesh),
    };
    let handshake = shared.drain_started.run_until_cancelled(timeout(time, tls.accept(stream)));
    let Some(secured) = handshake.await else { return Ok(()) };
    let secured = secured.map_err(io::Error::from)??;
    peer.certificate = secured.peer;
    Box::pin(serve_frames(shared, secured.stream, peer, default_identity)).await
}

/// Resolves once more than half of the connection slots are in use. Checks at intervals of `time`.
/// GopherPipe's client sends no heartbeats and never reconnects, so an idle connection is kept while there is
/// spare capacity.
async fn slots_run_low(shared: &Shared, time: Duration) {
    loop {
        sleep(time).await;
        if shared.counters.gopherpipe_connections.current()
            > shared.session_limiter(CONNECTION_BYTES).max() / 2
        {
            return;
        }
    }
}

async fn serve_frames(
    shared: &Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    peer: Peer,
    default_identity: Option<Named>,
) -> Result<(), FrameError> {
    let frames = Frames::new(Guard::new(stream, Expected::GopherPipe, "GopherPipe"), &shared.limits);
    let authenticated = match identify_caller(shared, peer, default_identity) {
        Ok(authenticated) => authenticated,
        Err(status) => {
            frames.end(Kind::Error, &status.message_with_outcome()).await;
            return Ok(());
        }
    };
    let mut connection = Connection { shared, authenticated, frames };
    let served = connection.serve().await;
    match &served {
        Ok(()) => connection.frames.end(Kind::Close, "").await,
        Err(FrameError::Io(_)) => {}
        Err(error) => connection.frames.end(Kind::Error, &format!("not sent: {error}")).await,
    }
    served
}

fn identify_caller(shared: &Shared, peer: Peer, default_identity: Option<Named>) -> Result<Named, Status> {
    if peer.is_exposed() {
        shared.counters.count_refused_request();
        return Err(Status::refusal(Code::Unauthenticated, PLAINTEXT_REJECTION));
    }
    let has_certificate = peer.certificate.is_some();
    if let Some(authenticated) = default_identity.filter(|_| !has_certificate) {
        return Ok(authenticated);
    }
    // Replace the usual message, which asks for a token that the envelope cannot carry.
    let explain = |status| {
        if has_certificate {
            status
        } else {
            Status::refusal(Code::Unauthenticated, UNAUTHENTICATED_REJECTION)
        }
    };
    shared.identify(&peer).inspect_err(|_| shared.counters.count_refused_request()).map_err(explain)
}

// === impl Connection ===

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Responds to frames in order, until either side closes.
    async fn serve(&mut self) -> Result<(), FrameError> {
        let (shared, started) = (self.shared, Instant::now());
        loop {
            // Yield now and then, because buffered frames would otherwise monopolize the thread.
            consume_budget().await;
            let header = tokio::select! {
                biased;
                () = shared.draining() => None,
                header = self.frames.header() => header?,
                () = slots_run_low(shared, shared.limits.idle_time) => None,
            };
            let is_too_old =
                self.authenticated.caller.identity().is_some() && started.elapsed() > CERTIFIED_AGE_MAX;
            let Some(header) = header.filter(|_| !is_too_old) else { return Ok(()) };
            match header.kind {
                Kind::Close => return Ok(()),
                Kind::Data => self.respond(header).await?,
                // Send no response to these frames, because GopherPipe's client would mistake it for the
                // response to its next call.
                Kind::Heartbeat | Kind::Error | Kind::Register | Kind::LookUp => {
                    self.frames.discard(header).await?
                }
            }
        }
    }

    async fn respond(&mut self, header: Header) -> Result<(), FrameError> {
        let (memory, caller) = (&self.shared.memory, &self.authenticated.caller);
        let response = match self.frames.payload(header, memory.sessions.caller(caller)).await? {
            Ok(payload) => tokio::select! {
                biased;
                response = Box::pin(
                    call::answer(self.shared, &self.authenticated, payload)
                ) => response,
                disconnected = self.frames.disconnected() => return Err(disconnected.into()),
            },
            Err(status) => Err(call::count_rejection(self.shared, status)),
        };
        match response.and_then(|payload| Ok((memory.reserve_response(caller, payload.len())?, payload))) {
            Ok((_reservation, payload)) => self.frames.write(Kind::Data, &payload).await?,
            Err(status) => self.frames.write_text(Kind::Error, &status.message_with_outcome()).await?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
