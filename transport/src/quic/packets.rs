//! Sends and receives the packets of an endpoint on Linux, with fewer system calls than quinn's own socket.
//!
//! quinn's socket is always registered for write readiness, so every packet sent causes a spurious wake-up
//! from `epoll_wait`. It also keeps reading until a read would block. This socket registers for write
//! readiness only while its send buffer is full, and treats a short read as proof that the receive queue is
//! empty. An isolated call therefore takes six system calls instead of ten.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    os::fd::{AsFd, AsRawFd, OwnedFd},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::sleep,
};

use crate::scheduler::Place;

/// How long senders back off if write readiness cannot be monitored.
const FALLBACK_DELAY: Duration = Duration::from_millis(1);

/// The number of buffers passed to a read after the previous read returned a single packet. Each buffer takes
/// time to prepare, even if it stays empty.
const FEW_BUFFERS: usize = 3;

/// The UDP socket that quinn uses.
#[derive(Debug)]
pub(super) struct PacketSocket {
    socket: Arc<UdpSocket>,
    /// The registration for read readiness. `None` until the next read.
    reading: Mutex<(Place, Option<AsyncFd<Arc<UdpSocket>>>)>,
    state: UdpSocketState,
    /// Whether the last read returned more than one packet.
    is_busy: AtomicBool,
    buffer: Arc<SendBuffer>,
}

/// The socket's kernel send buffer.
#[derive(Debug)]
struct SendBuffer {
    /// A duplicate descriptor of the socket, since each descriptor can only be registered once.
    duplicate: Arc<OwnedFd>,
    /// The wait for write readiness that started when the buffer was last found full.
    wait: Mutex<Option<WritableWait>>,
}

/// Resolves when the buffer has capacity. Every waiting connection polls this shared future, so a connection
/// that closes does not stall the others.
#[derive(Clone, Debug)]
struct WritableWait {
    writable: Shared<BoxFuture<'static, ()>>,
    place: Place,
}

/// Notifies one connection when it can send.
#[derive(Debug)]
struct WritablePoller {
    buffer: Arc<SendBuffer>,
    wait: Option<WritableWait>,
}

impl PacketSocket {
    /// Wraps `socket`. Requires a running tokio runtime.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        // Creating the state also makes the socket non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        let buffer = Arc::new(SendBuffer::of(&socket)?);
        let socket = Arc::new(socket);
        Ok(Self {
            reading: Mutex::new((Place::current(), Some(register(Arc::clone(&socket), Interest::READABLE)?))),
            socket,
            state,
            is_busy: AtomicBool::new(false),
            buffer,
        })
    }
}

impl AsyncUdpSocket for PacketSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller { buffer: Arc::clone(&self.buffer), wait: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // A full buffer is the only error that `send` reports. QUIC treats all others as lost packets.
        self.state.send((&*self.socket).into(), transmit).inspect_err(|_full| self.buffer.mark_full())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metadata: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let offered = buffers.len().min(if self.is_busy.load(Relaxed) { BATCH_SIZE } else { FEW_BUFFERS });
        let (place, reading) = &mut *self.reading.lock();
        if place.follow() {
            *reading = None;
        }
        let reading = match reading {
            Some(reading) => reading,
            None => reading.insert(register(Arc::clone(&self.socket), Interest::READABLE)?),
        };
        loop {
            let mut readiness = ready!(reading.poll_read_ready(cx))?;
            match self.state.recv((&*self.socket).into(), &mut buffers[..offered], metadata) {
                Ok(count) => {
                    self.is_busy.store(count > 1, Relaxed);
                    if count < offered {
                        // The queue is empty, so clear readiness. A packet that arrives from now on makes the
                        // socket ready again.
                        readiness.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => readiness.clear_ready(),
                // Log the error and continue. It affects only one packet, but quinn would close the endpoint
                // if it saw the error.
                Err(error) => {
                    tracing::trace!(target: "qmesh::transport", %error, "a packet was not received")
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Registers the descriptor of `owner` with tokio.
#[expect(deprecated, reason = "the replacement is `unsafe`, to guard against unowned descriptors")]
fn register<T: AsFd + AsRawFd>(owner: T, interest: Interest) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(owner, interest)
}

// === impl SendBuffer ===

impl SendBuffer {
    fn of(socket: &impl AsFd) -> io::Result<Self> {
        Ok(Self { duplicate: Arc::new(socket.as_fd().try_clone_to_owned()?), wait: Mutex::new(None) })
    }

    /// Makes all connections wait for buffer capacity.
    #[cold]
    fn mark_full(&self) {
        let mut wait = self.wait.lock();
        if wait.as_ref().is_none_or(WritableWait::is_over) {
            let writable = wait_until_writable(Arc::clone(&self.duplicate)).boxed().shared();
            *wait = Some(WritableWait { writable, place: Place::current() });
        }
    }

    /// Returns the future to wait on, if the buffer is full.
    fn wait(&self) -> Option<WritableWait> {
        self.wait.lock().as_ref().filter(|wait| !wait.is_over()).cloned()
    }
}

impl WritableWait {
    /// A wait on the other runtime counts as over, so that the next send starts one on this runtime.
    fn is_over(&self) -> bool {
        self.writable.peek().is_some() || self.place != Place::current()
    }
}

async fn wait_until_writable(socket: Arc<OwnedFd>) {
    let waited = async { register(socket, Interest::WRITABLE)?.writable().await.map(drop) };
    if let Err(error) = waited.await {
        tracing::debug!(target: "qmesh::transport", %error, "cannot wait for space in the UDP buffer");
        sleep(FALLBACK_DELAY).await;
    }
}

// === impl WritablePoller ===

impl UdpPoller for WritablePoller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { buffer, wait } = self.get_mut();
        if wait.as_ref().is_none_or(WritableWait::is_over) {
            *wait = buffer.wait();
        }
        if let Some(WritableWait { writable, .. }) = wait {
            ready!(writable.poll_unpin(cx));
            *wait = None;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, net::Ipv4Addr, os::unix::net::UnixDatagram};

    use tokio::{task::JoinSet, time::timeout};

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(10);

    async fn writability(poller: &mut WritablePoller) {
        poll_fn(|cx| Pin::new(&mut *poller).poll_writable(cx)).await.unwrap();
    }

    /// A UDP socket's buffer never fills on loopback, so this uses a Unix socket, whose buffer stays full
    /// until the peer reads.
    #[tokio::test]
    async fn senders_wait_on_a_full_buffer_and_a_dropped_sender_blocks_no_other() {
        let (sender, receiver) = UnixDatagram::pair().unwrap();
        sender.set_nonblocking(true).unwrap();
        receiver.set_nonblocking(true).unwrap();
        let buffer = Arc::new(SendBuffer::of(&sender).unwrap());
        let poller = || WritablePoller { buffer: Arc::clone(&buffer), wait: None };
        for _ in 0..2 {
            let (mut active, mut abandoned) = (poller(), poller());
            assert!(writability(&mut active).now_or_never().is_some());
            while sender.send(&[0; 1024]).is_ok() {}
            buffer.mark_full();
            let mut waiting = JoinSet::new();
            waiting.spawn(async move { writability(&mut active).await });
            assert!(timeout(Duration::from_millis(20), waiting.join_next()).await.is_err());
            // The sender that registers last is abandoned: it is never polled again.
            assert!(writability(&mut abandoned).now_or_never().is_none());
            while receiver.recv(&mut [0; 1024]).is_ok() {}
            timeout(TEST_TIMEOUT, waiting.join_next()).await.unwrap().unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn every_packet_is_received_after_full_and_short_reads() {
        let bind = || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let (sender, socket) = (bind(), PacketSocket::new(bind()).unwrap());
        let (mut bytes, mut metadata) = ([[0; 64]; 5], [RecvMeta::default(); 5]);
        let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
        for burst in (1..12).flat_map(|burst| [1, burst, burst]) {
            for _ in 0..burst {
                sender.send_to(b"packet", socket.local_addr().unwrap()).unwrap();
            }
            let mut received = 0;
            while received < burst {
                let read = poll_fn(|cx| socket.poll_recv(cx, &mut buffers, &mut metadata));
                received += timeout(TEST_TIMEOUT, read).await.unwrap().unwrap();
            }
            assert_eq!(received, burst);
        }
    }
}
