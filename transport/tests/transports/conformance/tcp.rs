//! TCP under test, on the loopback interface.

use std::{net::Ipv4Addr, time::Duration};

use qmesh_transport::{Address, Credentials, SessionClosed, StreamConfig, StreamEndpoint};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
};

use super::{Endpoint, Fixture, bind_in_runtime, mesh};

#[derive(Default)]
pub(crate) struct TcpFixture;

const WINDOW: u32 = 64 * 1024;

pub(crate) fn config() -> StreamConfig {
    let mut config = StreamConfig::local();
    config.channel_window = WINDOW;
    config.channels_max = 1024;
    config.send_window = 256 * 1024;
    config.idle_timeout = TcpFixture::IDLE_TIMEOUT;
    config
}

pub(crate) fn bind(address: &Address, credentials: Credentials) -> Endpoint {
    bind_in_runtime(|| {
        let endpoint = StreamEndpoint::bind(address, credentials, config()).unwrap();
        (endpoint.listener(), endpoint.dialer())
    })
}

impl Fixture for TcpFixture {
    const CHANNELS_MAX: usize = 1024;
    const STALL_BYTES_MAX: usize = WINDOW as usize;
    /// The timeout is long, because a busy machine may pause for a second.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
    const KILLED: SessionClosed = SessionClosed::Cut;
    const RESTARTED: SessionClosed = SessionClosed::Cut;
    const SHOWS_DIALERS_ADDRESS: bool = false;

    fn bind(&self, _name: &str, credentials: Credentials) -> Endpoint {
        bind(&"tcp://127.0.0.1:0".parse().unwrap(), credentials)
    }

    fn rebind(&self, crashed: &Address, credentials: Credentials) -> Endpoint {
        bind(crashed, credentials)
    }

    fn unused_address(&self) -> Address {
        // A socket that does not listen. Its port stays in use until the process exits.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = Address::tcp(socket.local_addr().unwrap());
        std::mem::forget(socket);
        address
    }

    async fn stall_handshake(&self, address: &Address) {
        // Intercept the dialer's first bytes and forward only those.
        let interceptor = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let dialer = bind(&"tcp://127.0.0.1:0".parse().unwrap(), mesh().credentials("silent").unwrap());
        let dialing = dialer.dial(&Address::tcp(interceptor.local_addr().unwrap()), None);
        let (mut from, _) = interceptor.accept().await.unwrap();
        let mut client_hello = [0; 4096];
        let length = from.read(&mut client_hello).await.unwrap();
        let mut target = TcpStream::connect(address.socket().unwrap()).await.unwrap();
        target.write_all(&client_hello[..length]).await.unwrap();
        // The connection stays open until the process exits.
        std::mem::forget(target);
        drop(dialing);
        dialer.crash();
    }
}
