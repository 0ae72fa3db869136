//! The UDP socket on systems other than Linux: quinn's own, registered with the runtime that polls it.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, Runtime as _, TokioRuntime, UdpPoller,
    udp::{RecvMeta, Transmit},
};

use crate::scheduler::Place;

type Registered = Arc<dyn AsyncUdpSocket>;

#[derive(Debug)]
pub(super) struct PortableSocket {
    socket: UdpSocket,
    registrations: Mutex<Registrations>,
}

/// Duplicates of the socket. The endpoint and its connections change their runtime one by one, so each runtime has
/// its own.
#[derive(Debug, Default)]
struct Registrations {
    program: Option<Registered>,
    node: Option<Registered>,
}

/// Notifies one connection when it can send.
#[derive(Debug)]
struct Poller {
    socket: Arc<PortableSocket>,
    current: Option<(Registered, Pin<Box<dyn UdpPoller>>)>,
}

impl PortableSocket {
    /// Wraps `socket`. Requires a running tokio runtime.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        let socket = Self { socket, registrations: Mutex::default() };
        socket.registered()?;
        Ok(socket)
    }

    /// The socket as registered with the current runtime.
    fn registered(&self) -> io::Result<Registered> {
        let mut registrations = self.registrations.lock();
        let own = match Place::current() {
            Place::Program => &mut registrations.program,
            Place::Node => &mut registrations.node,
        };
        if let Some(registered) = own {
            return Ok(Arc::clone(registered));
        }
        Ok(Arc::clone(own.insert(TokioRuntime.wrap_udp_socket(self.socket.try_clone()?)?)))
    }

    fn any_registered(&self) -> Registered {
        let Registrations { program, node } = &*self.registrations.lock();
        Arc::clone(program.as_ref().or(node.as_ref()).expect("one registration is always kept"))
    }
}

impl AsyncUdpSocket for PortableSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, current: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.registered()?.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metadata: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let registered = self.registered()?;
        if Place::current() == Place::Program {
            // Otherwise each packet would wake the node runtime too.
            self.registrations.lock().node = None;
        }
        registered.poll_recv(cx, buffers, metadata)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.any_registered().max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.any_registered().max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.any_registered().may_fragment()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, current } = self.get_mut();
        let registered = socket.registered()?;
        current.take_if(|(earlier, _)| !Arc::ptr_eq(earlier, &registered));
        let (_, poller) =
            current.get_or_insert_with(|| (Arc::clone(&registered), registered.create_io_poller()));
        poller.as_mut().poll_writable(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, net::Ipv4Addr, sync::mpsc, time::Duration};

    use super::*;
    use crate::Runtimes;

    async fn send_to_itself(socket: Arc<PortableSocket>) -> usize {
        let mut poller = Arc::clone(&socket).create_io_poller();
        poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        let destination = socket.local_addr().unwrap();
        let packet =
            Transmit { destination, ecn: None, contents: b"packet", segment_size: None, src_ip: None };
        socket.try_send(&packet).unwrap();
        let (mut bytes, mut metadata) = ([0; 64], [RecvMeta::default()]);
        poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut bytes)], &mut metadata)).await.unwrap();
        metadata[0].len
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_socket_works_on_the_node_runtime_while_the_programs_worker_is_blocked() {
        let runtimes = Runtimes::current().unwrap().unwrap();
        let socket =
            Arc::new(PortableSocket::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()).unwrap());
        assert_eq!(send_to_itself(Arc::clone(&socket)).await, 6);
        let (node, moved) = (runtimes.node().clone(), Arc::clone(&socket));
        let blocker = runtimes.program().spawn(async move {
            let (report, reports) = mpsc::sync_channel(1);
            node.spawn(async move { report.send(send_to_itself(moved).await) });
            reports.recv_timeout(Duration::from_secs(10))
        });
        assert_eq!(blocker.await.unwrap(), Ok(6));
        assert_eq!(send_to_itself(socket).await, 6);
    }
}
