//! Unix sockets under test.

use std::time::Duration;

use qmesh_transport::{Address, Credentials, SessionClosed};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
};

use super::{Endpoint, Fixture, TcpFixture, mesh, tcp::bind};

/// A directory with the sockets of all endpoints.
pub(crate) struct UnixFixture(TempDir);

impl UnixFixture {
    fn address(&self, name: &str) -> Address {
        Address::unix(self.0.path().join(name).to_str().unwrap())
    }
}

impl Default for UnixFixture {
    fn default() -> Self {
        Self(tempfile::tempdir().unwrap())
    }
}

impl Fixture for UnixFixture {
    const CHANNELS_MAX: usize = TcpFixture::CHANNELS_MAX;
    const STALL_BYTES_MAX: usize = TcpFixture::STALL_BYTES_MAX;
    const IDLE_TIMEOUT: Duration = TcpFixture::IDLE_TIMEOUT;
    const KILLED: SessionClosed = SessionClosed::Cut;
    const RESTARTED: SessionClosed = SessionClosed::Cut;
    const SHOWS_DIALERS_ADDRESS: bool = false;

    fn bind(&self, name: &str, credentials: Credentials) -> Endpoint {
        bind(&self.address(name), credentials)
    }

    fn rebind(&self, crashed: &Address, credentials: Credentials) -> Endpoint {
        bind(crashed, credentials)
    }

    fn unused_address(&self) -> Address {
        self.address("nowhere")
    }

    async fn stall_handshake(&self, address: &Address) {
        let Address::Unix(path) = address else { panic!("{address} is not a Unix socket") };
        // Intercept the dialer's first bytes and forward only those.
        let interceptor = self.address("middle");
        let Address::Unix(interceptor_path) = &interceptor else { unreachable!() };
        let listener = UnixListener::bind(interceptor_path).unwrap();
        let dialer = self.bind("silent", mesh().credentials("silent").unwrap());
        let dialing = dialer.dial(&interceptor, None);
        let (mut from, _) = listener.accept().await.unwrap();
        let mut client_hello = [0; 4096];
        let length = from.read(&mut client_hello).await.unwrap();
        let mut target = UnixStream::connect(path).await.unwrap();
        target.write_all(&client_hello[..length]).await.unwrap();
        // The connection stays open until the process exits.
        std::mem::forget(target);
        drop(dialing);
        dialer.crash();
    }
}
