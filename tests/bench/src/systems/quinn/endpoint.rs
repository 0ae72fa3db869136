//! quinn endpoints, tuned like qmesh's transport.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, Endpoint, EndpointConfig, MtuDiscoveryConfig, ServerConfig,
    TokioRuntime, TransportConfig,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use rustls::{RootCertStore, crypto::aws_lc_rs, server::WebPkiClientVerifier, version::TLS13};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use socket2::{Domain, Protocol, Socket, Type};

use qmesh_bench_harness::certificates::{Certificates, HOST_NAME, Side};

/// The size of the UDP socket's send and receive buffers. With the kernel default of 208 KiB, bursts lose
/// packets.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// The largest UDP payload that an endpoint of quinn receives by default.
const UDP_PAYLOAD_DEFAULT: u16 = 1472;
/// The maximum ACK delay that qmesh requests from its peers.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(5);

/// The settings in which systems and scenarios differ.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tuning {
    /// The largest UDP payload to probe, or `None` for quinn's default.
    pub(super) mtu: Option<u16>,
    pub(super) ack_policy: AckPolicy,
}

/// How often the peer acknowledges packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::systems) enum AckPolicy {
    /// Every second packet.
    QuinnDefault,
    /// At the frequency that qmesh requests by default.
    QmeshDefault,
}

/// A listening endpoint.
pub(super) fn listen(certificates: &Certificates, tuning: Tuning) -> Result<Endpoint> {
    let roots = Arc::new(roots(certificates)?);
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build()?;
    let (chain, key) = identity(certificates, Side::Server)?;
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    let mut config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls)?));
    config.transport_config(transport(tuning));
    endpoint(Some(config), tuning)
}

/// A connection, with the endpoint that keeps it alive.
pub(super) async fn connect(
    address: SocketAddr,
    certificates: &Certificates,
    tuning: Tuning,
) -> Result<(Endpoint, Connection)> {
    let (chain, key) = identity(certificates, Side::Client)?;
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots(certificates)?)
        .with_client_auth_cert(chain, key)?;
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    config.transport_config(transport(tuning));
    let endpoint = endpoint(None, tuning)?;
    let connection = endpoint.connect_with(config, address, HOST_NAME)?.await.context("cannot connect")?;
    Ok((endpoint, connection))
}

/// Returns the connection settings. Windows and congestion control use quinn's defaults, since larger windows
/// make no difference on loopback. Segmentation offload stays on.
fn transport(tuning: Tuning) -> Arc<TransportConfig> {
    let mut discovery = MtuDiscoveryConfig::default();
    if let Some(mtu) = tuning.mtu {
        discovery.upper_bound(mtu);
    }
    let mut config = TransportConfig::default();
    config.mtu_discovery_config(Some(discovery));
    if tuning.ack_policy == AckPolicy::QmeshDefault {
        let mut fewer = AckFrequencyConfig::default();
        fewer
            .ack_eliciting_threshold(qmesh::net::QuicConfig::default().unacknowledged_packets.into())
            .max_ack_delay(Some(ACKNOWLEDGEMENT_DELAY));
        config.ack_frequency_config(Some(fewer));
    }
    Arc::new(config)
}

fn endpoint(server: Option<ServerConfig>, tuning: Tuning) -> Result<Endpoint> {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(tuning.mtu.unwrap_or_default().max(UDP_PAYLOAD_DEFAULT))?;
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    Ok(Endpoint::new(config, server, socket.into(), Arc::new(TokioRuntime))?)
}

fn roots(certificates: &Certificates) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&certificates.authority()?)?)?;
    Ok(roots)
}

fn identity(
    certificates: &Certificates,
    side: Side,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let identity = certificates.identity(side)?;
    let certificate = CertificateDer::from_pem_slice(&identity.certificate)?;
    Ok((vec![certificate], PrivateKeyDer::from_pem_slice(&identity.key)?))
}
