//! QUIC under test: real sockets on the loopback interface.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use qmesh_transport::{Address, Credentials, QuicConfig, QuicEndpoint};
use tokio::net::UdpSocket;

use super::{Endpoint, Fixture, bind_in_runtime, mesh};

#[derive(Default)]
pub(crate) struct QuicFixture;

fn config() -> QuicConfig {
    let mut config = QuicConfig::local();
    config.channel_window = 64 * 1024;
    config.channels_max = 1024;
    config.send_window = 256 * 1024;
    config.idle_timeout = QuicFixture::IDLE_TIMEOUT;
    config
}

fn bind(address: &Address, credentials: Credentials) -> Endpoint {
    bind_in_runtime(|| {
        let endpoint = QuicEndpoint::bind(address, credentials, config()).unwrap();
        (endpoint.listener(), endpoint.dialer())
    })
}

impl Fixture for QuicFixture {
    const CHANNELS_MAX: usize = 1024;
    const STALL_BYTES_MAX: usize = (64 + 256) * 1024;
    /// The timeout is long, because a busy machine may pause for a second.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

    fn bind(&self, _name: &str, credentials: Credentials) -> Endpoint {
        bind(&"quic://127.0.0.1:0".parse().unwrap(), credentials)
    }

    fn rebind(&self, crashed: &Address, credentials: Credentials) -> Endpoint {
        bind(crashed, credentials)
    }

    fn unused_address(&self) -> Address {
        // A socket that is never read. Its port stays in use until the process exits.
        let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = Address::quic(socket.local_addr().unwrap());
        std::mem::forget(socket);
        address
    }

    async fn stall_handshake(&self, address: &Address) {
        // Intercept the dialer's first packet and forward only that one.
        let interceptor = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let dialer = bind(&"quic://127.0.0.1:0".parse().unwrap(), mesh().credentials("silent").unwrap());
        let dialing = dialer.dial(&Address::quic(interceptor.local_addr().unwrap()), None);
        let mut packet = [0; 2048];
        let (length, _from) = interceptor.recv_from(&mut packet).await.unwrap();
        let target: SocketAddr = address.socket().unwrap();
        interceptor.send_to(&packet[..length], target).await.unwrap();
        drop(dialing);
        dialer.crash();
    }
}
