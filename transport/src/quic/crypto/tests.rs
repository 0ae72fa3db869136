//! Tests of a panic under quinn's locks.

use std::net::Ipv4Addr;

use quinn::Endpoint;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use super::*;
use crate::{
    Authority, Identity, panic_message,
    tls::{PROTOCOL, Tls},
};

#[derive(Debug)]
struct Panicking;

impl ResolvesServerCert for Panicking {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        panic!("acceptor");
    }
}

impl ResolvesClientCert for Panicking {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        panic!("dialer");
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn a_panic_in_a_handshake_fails_only_that_handshake() {
    let mesh = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let tls = Tls::new(mesh.credentials("lobby").unwrap());
    let acceptor = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let dialer = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    for culprit in [Some("dialer"), Some("acceptor"), None] {
        let mut accepting = tls.acceptor(None).unwrap().config;
        let mut dialing = tls.dialer(PROTOCOL, None).unwrap().config;
        match culprit {
            Some("dialer") => dialing.client_auth_cert_resolver = Arc::new(Panicking),
            Some(_) => accepting.cert_resolver = Arc::new(Panicking),
            None => {}
        }
        let panic = CaughtPanic::default();
        acceptor
            .set_server_config(Some(quinn::ServerConfig::with_crypto(server(accepting, &panic).unwrap())));
        let config = quinn::ClientConfig::new(client(dialing, &panic).unwrap());
        let connecting = dialer.connect_with(config, acceptor.local_addr().unwrap(), "lobby").unwrap();
        // A late packet of an earlier handshake may arrive as a further connection.
        let mut accepted = Vec::new();
        let accept_all = async {
            while let Some(incoming) = acceptor.accept().await {
                accepted.push(incoming.accept());
            }
        };
        let connected = tokio::select! {
            biased;
            connected = connecting => connected,
            () = accept_all => unreachable!("the endpoint stays open"),
        };
        assert_eq!(connected.is_err(), culprit.is_some(), "{connected:?}");
        let payload = catch_unwind(AssertUnwindSafe(|| panic.resume())).err();
        assert_eq!(payload.as_deref().map(panic_message), culprit);
    }
}
