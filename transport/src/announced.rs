//! Restricts dials to addresses that a peer has announced, as opposed to those that an operator has configured.
//!
//! The filter is task-local, so that it covers every scheme and every kind of dial. It applies to the resolved
//! addresses that are then connected to, so a name cannot change its meaning after the check.

use std::net::{IpAddr, SocketAddr};

use crate::{Address, DialError};

type Filter = Box<dyn Fn(IpAddr) -> bool + Send + Sync>;

tokio::task_local! {
    static FILTER: Filter;
}

/// Runs a dial that connects only to IP addresses that `allows` accepts. Its error quotes no HTTP response.
pub fn dial_announced<F: Future>(allows: Filter, dial: F) -> impl Future<Output = F::Output> {
    FILTER.scope(allows, dial)
}

/// Whether the current dial goes to an announced address.
#[cfg(feature = "websocket")]
pub(crate) fn is_active() -> bool {
    FILTER.try_with(|_| ()).is_ok()
}

/// Returns those sockets of `address` that the current dial may use, or an error if all are forbidden.
pub(crate) fn filter(address: &Address, mut sockets: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, DialError> {
    let had_any = !sockets.is_empty();
    sockets.retain(|socket| FILTER.try_with(|allows| allows(socket.ip().to_canonical())).unwrap_or(true));
    if had_any && sockets.is_empty() {
        let reason = "not dialled, because it is local to this host or link, and the peer is not known to be; \
                      advertise a routed address, or make this one a seed";
        return Err(DialError::Transport { address: address.clone(), reason: reason.to_owned() });
    }
    Ok(sockets)
}

#[cfg(test)]
#[cfg(feature = "websocket")]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;
    use crate::{Authority, QuicConfig, QuicEndpoint, Role, StreamConfig, StreamEndpoint};

    async fn dial(address: &str, config: StreamConfig) -> String {
        let own =
            Authority::ephemeral("home").unwrap().issue("a", Role::Node).unwrap().credentials().unwrap();
        let address = address.parse().unwrap();
        let dialled = match address {
            Address::Quic { .. } => {
                QuicEndpoint::client(own, QuicConfig::lan()).unwrap().dialer().dial(&address, None).await
            }
            _ => StreamEndpoint::client(own, config).unwrap().dialer().dial(&address, None).await,
        };
        dialled.unwrap_err().to_string()
    }

    #[tokio::test]
    async fn no_scheme_name_or_proxy_evades_the_filter() {
        let mock = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        mock.set_nonblocking(true).unwrap();
        let port = mock.local_addr().unwrap().port();
        for scheme in ["quic", "tcp", "ws", "wss"] {
            for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"] {
                for proxy in [None, Some(format!("127.0.0.1:{port}").parse().unwrap())] {
                    let (address, mut config) = (format!("{scheme}://{host}:{port}"), StreamConfig::lan());
                    config.web.proxy = proxy;
                    let error =
                        dial_announced(Box::new(|ip| !ip.is_loopback()), dial(&address, config)).await;
                    assert!(error.contains("not dialled"), "{error}");
                }
            }
        }
        assert_eq!(mock.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }

    #[tokio::test]
    async fn only_a_configured_address_has_its_response_quoted_and_no_redirect_is_followed() {
        let mock = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("ws://{}/status", mock.local_addr().unwrap());
        let respond = async || {
            let (mut stream, _) = mock.accept().await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            let response = "HTTP/1.1 302 Found\r\nlocation: /next\r\ncontent-type: text/plain\r\n\r\nsecret";
            stream.write_all(response.as_bytes()).await.unwrap();
        };
        let (error, ()) = tokio::join!(dial(&address, StreamConfig::lan()), respond());
        assert!(error.contains("302 Found") && error.contains("secret"), "{error}");
        let announced = dial_announced(Box::new(|_| true), dial(&address, StreamConfig::lan()));
        let (error, ()) = tokio::join!(announced, respond());
        assert!(
            error.contains("did not upgrade") && !error.contains("Found") && !error.contains("secret"),
            "{error}"
        );
    }
}
