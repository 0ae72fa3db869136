//! Relayed sessions under test. An in-memory session of another mesh, the carrier, stands in for the relay.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use qmesh_transport::{
    Address, Channel, Credentials, DialError, Dialer, Identity, Incoming, Listener, NodeId, RelayedChannel,
    Session, SessionClosed,
};

use super::{Endpoint, Fixture, MemoryFixture, TcpFixture, mesh, tcp::config, websocket::mesh_client_hello};

pub(crate) struct RelayedFixture {
    network: MemoryFixture,
    /// Issues the credentials of the carrier sessions.
    carrier_mesh: Identity,
}

/// Listens and dials over channels of the carrier's sessions.
#[derive(Debug)]
struct Relayed {
    name: String,
    credentials: Credentials,
    listener: Arc<dyn Listener>,
    dialer: Arc<dyn Dialer>,
}

fn name_in(address: &Address) -> Result<&str, DialError> {
    let Address::Relay(name) = address else { return Err(DialError::Scheme(address.clone())) };
    Ok(name)
}

impl Default for RelayedFixture {
    fn default() -> Self {
        Self { network: MemoryFixture::default(), carrier_mesh: mesh() }
    }
}

impl Fixture for RelayedFixture {
    const CHANNELS_MAX: usize = TcpFixture::CHANNELS_MAX;
    const STALL_BYTES_MAX: usize = TcpFixture::STALL_BYTES_MAX;
    const IDLE_TIMEOUT: Duration = TcpFixture::IDLE_TIMEOUT;
    const KILLED: SessionClosed = SessionClosed::Cut;
    const RESTARTED: SessionClosed = SessionClosed::Cut;
    const SHOWS_DIALERS_ADDRESS: bool = false;

    fn bind(&self, name: &str, credentials: Credentials) -> Endpoint {
        let Endpoint { listener, dialer, runtime, kill } =
            self.network.bind(name, self.carrier_mesh.credentials(name).unwrap());
        let relayed = Arc::new(Relayed { name: name.to_owned(), credentials, listener, dialer });
        Endpoint { listener: relayed.clone(), dialer: relayed, runtime, kill }
    }

    fn rebind(&self, crashed: &Address, credentials: Credentials) -> Endpoint {
        self.bind(name_in(crashed).unwrap(), credentials)
    }

    fn unused_address(&self) -> Address {
        "relay://nowhere".parse().unwrap()
    }

    async fn stall_handshake(&self, address: &Address) {
        let silent = self.network.bind("silent", self.carrier_mesh.credentials("silent").unwrap());
        let carrier = silent.dial(&Address::memory(name_in(address).unwrap()), None).await.unwrap();
        let mut channel = carrier.open().await.unwrap();
        channel.writer.write_all(mesh_client_hello().into()).await.unwrap();
        // The channel stays open until the process exits.
        std::mem::forget((silent, carrier, channel));
    }
}

#[async_trait]
impl Listener for Relayed {
    async fn accept(&self) -> Option<Incoming> {
        let carrier = self.listener.accept().await?.handshake().await.unwrap();
        let Channel { reader, writer, .. } = carrier.accept().await.unwrap();
        Some(
            RelayedChannel::new(&self.name, reader, writer, carrier)
                .accept(self.credentials.clone(), config()),
        )
    }

    fn local_address(&self) -> Address {
        Address::Relay(self.name.clone())
    }

    fn close(&self) {
        self.listener.close();
    }
}

#[async_trait]
impl Dialer for Relayed {
    async fn dial(&self, address: &Address, expected: Option<NodeId>) -> Result<Arc<dyn Session>, DialError> {
        let name = name_in(address)?;
        let carrier = self.dialer.dial(&Address::memory(name), None).await?;
        let Channel { reader, writer, .. } = carrier.open().await.unwrap();
        RelayedChannel::new(name, reader, writer, carrier)
            .dial(self.credentials.clone(), config(), expected)
            .await
    }
}
