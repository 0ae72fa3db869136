//! WebSocket under test: `ws`, and `wss` with TLS terminated by the listener.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use qmesh_transport::{
    Address, Credentials, SessionClosed, StreamConfig, StreamEndpoint, WebCertificate, WebConfig,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, crypto::aws_lc_rs::default_provider, version::TLS13,
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
};
use tokio_rustls::TlsConnector;

use super::{Endpoint, Fixture, TcpFixture, bind_in_runtime, tcp};

#[derive(Default)]
pub(crate) struct WsFixture;

pub(crate) struct WssFixture {
    /// The CA that issued the certificate.
    authority: String,
    certificate: WebCertificate,
}

impl Default for WssFixture {
    fn default() -> Self {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let certificate = certificate.signed_by(&key, &authority).unwrap();
        let authority: &rcgen::Certificate = authority.as_ref();
        let certificate = WebCertificate::from_pem(certificate.pem(), key.serialize_pem());
        Self { authority: authority.pem(), certificate }
    }
}

impl WssFixture {
    fn config(&self) -> StreamConfig {
        let mut web = WebConfig::default();
        web.authorities = Some(self.authority.clone());
        web.certificate = Some(self.certificate.clone());
        let mut config = tcp::config();
        config.web = web;
        config
    }
}

fn bind(address: &Address, credentials: Credentials, config: StreamConfig) -> Endpoint {
    bind_in_runtime(|| {
        let endpoint = StreamEndpoint::bind(address, credentials, config).unwrap();
        (endpoint.listener(), endpoint.dialer())
    })
}

/// Returns an address whose port is bound but not listening. It stays in use until the process exits.
fn unused_address(scheme: &str) -> Address {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = format!("{scheme}://{}/", socket.local_addr().unwrap());
    std::mem::forget(socket);
    address.parse().unwrap()
}

/// The configuration of a client that offers `protocol`.
fn client(roots: RootCertStore, protocol: &str) -> Arc<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    Arc::new(config)
}

/// The ClientHello that a node sends first on any byte stream.
pub(crate) fn mesh_client_hello() -> Vec<u8> {
    let config = client(RootCertStore::empty(), "qmesh/1");
    let mut client_hello = Vec::new();
    ClientConnection::new(config, "qmesh".try_into().unwrap()).unwrap().write_tls(&mut client_hello).unwrap();
    client_hello
}

/// Requests an upgrade, sends a node's ClientHello in one message, and then stops responding.
async fn start_handshake(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let request = "GET / HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                   Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                   Sec-WebSocket-Protocol: qmesh-node.v1\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    let client_hello = mesh_client_hello();
    let length = u16::try_from(client_hello.len()).unwrap().to_be_bytes();
    // A binary message; its mask of zeros changes nothing.
    let message = [&[0x82_u8, 0xfe][..], &length, &[0; 4], &client_hello].concat();
    stream.write_all(&message).await.unwrap();
    stream.flush().await.unwrap();
    // The connection stays open until the process exits.
    std::mem::forget(stream);
}

impl Fixture for WsFixture {
    const CHANNELS_MAX: usize = TcpFixture::CHANNELS_MAX;
    const STALL_BYTES_MAX: usize = TcpFixture::STALL_BYTES_MAX;
    const IDLE_TIMEOUT: Duration = TcpFixture::IDLE_TIMEOUT;
    const KILLED: SessionClosed = SessionClosed::Cut;
    const RESTARTED: SessionClosed = SessionClosed::Cut;
    const SHOWS_DIALERS_ADDRESS: bool = false;

    fn bind(&self, _name: &str, credentials: Credentials) -> Endpoint {
        bind(&"ws://127.0.0.1:0/".parse().unwrap(), credentials, tcp::config())
    }

    fn rebind(&self, crashed: &Address, credentials: Credentials) -> Endpoint {
        bind(crashed, credentials, tcp::config())
    }

    fn unused_address(&self) -> Address {
        unused_address("ws")
    }

    async fn stall_handshake(&self, address: &Address) {
        start_handshake(TcpStream::connect(address.socket().unwrap()).await.unwrap()).await;
    }
}

impl Fixture for WssFixture {
    const CHANNELS_MAX: usize = TcpFixture::CHANNELS_MAX;
    const STALL_BYTES_MAX: usize = TcpFixture::STALL_BYTES_MAX;
    const IDLE_TIMEOUT: Duration = TcpFixture::IDLE_TIMEOUT;
    const KILLED: SessionClosed = SessionClosed::Cut;
    const RESTARTED: SessionClosed = SessionClosed::Cut;
    const SHOWS_DIALERS_ADDRESS: bool = false;

    fn bind(&self, _name: &str, credentials: Credentials) -> Endpoint {
        bind(&"wss://127.0.0.1:0/".parse().unwrap(), credentials, self.config())
    }

    fn rebind(&self, crashed: &Address, credentials: Credentials) -> Endpoint {
        bind(crashed, credentials, self.config())
    }

    fn unused_address(&self) -> Address {
        unused_address("wss")
    }

    async fn stall_handshake(&self, address: &Address) {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.authority.as_bytes()).unwrap()).unwrap();
        let connector = TlsConnector::from(client(roots, "http/1.1"));
        let stream = TcpStream::connect(address.socket().unwrap()).await.unwrap();
        start_handshake(connector.connect("127.0.0.1".try_into().unwrap(), stream).await.unwrap()).await;
    }
}
