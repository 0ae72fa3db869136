//! Opens a byte stream to an address of any supported scheme.

#[cfg(feature = "websocket")]
use tokio::time::{Duration, timeout};

#[cfg(unix)]
use super::unix;
use super::{StreamConfig, sessions::Ends, tcp};
use crate::{
    Address, DialError,
    hosts::{race_attempts, resolve},
    sniff::ByteStream,
};
#[cfg(feature = "websocket")]
use crate::{hosts::resolve_proxy, websocket::Web};

/// A stream to a peer that is not authenticated yet.
pub(super) struct Connected {
    pub(super) stream: Box<dyn ByteStream>,
    /// The local and remote addresses of the stream.
    pub(super) ends: Ends,
}

/// Connects to `address` and runs the handshake. If the host has several IP addresses, they are tried until
/// one handshake succeeds.
pub(super) async fn connect_and_handshake<T, F>(
    address: &Address,
    config: &StreamConfig,
    handshake: impl Fn(Connected) -> F,
) -> Result<T, DialError>
where
    F: Future<Output = Result<T, DialError>>,
{
    let limit = config.handshake_timeout;
    match address {
        Address::Tcp { .. } => {
            let sockets = resolve(address, limit).await?;
            let attempt = async |socket| handshake(tcp::connect(address, socket, limit).await?).await;
            race_attempts(address, sockets, attempt).await
        }
        #[cfg(feature = "websocket")]
        Address::Ws { .. } | Address::Wss { .. } => {
            let invalid = |reason| DialError::Transport { address: address.clone(), reason };
            let web = Web::new(&config.web).map_err(|error| invalid(error.to_string()))?;
            let mut failure = None;
            for route in web.routes(address) {
                match Box::pin(connect_web(&route, address, limit, &handshake)).await {
                    // The route works, so no other route would change the result.
                    reached @ (Ok(_)
                    | Err(DialError::RefusedPeer { .. } | DialError::RefusedByPeer { .. })) => {
                        return reached;
                    }
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            Err(failure.expect("every address has a route"))
        }
        #[cfg(unix)]
        Address::Unix(path) => handshake(unix::connect(address, path)?).await,
        _ => Err(DialError::Scheme(address.clone())),
    }
}

/// Connects to a `ws` or `wss` address by one route, and runs the handshake.
#[cfg(feature = "websocket")]
async fn connect_web<T, F>(
    web: &Web,
    address: &Address,
    limit: Duration,
    handshake: &impl Fn(Connected) -> F,
) -> Result<T, DialError>
where
    F: Future<Output = Result<T, DialError>>,
{
    let hop = web.next_hop(address);
    let attempt = async |socket| {
        let Connected { stream, ends } = tcp::connect(&hop, socket, limit).await?;
        let dialled = timeout(limit, web.dial(stream, address)).await;
        let dialled = dialled.map_err(|_elapsed| DialError::Unreachable(address.clone()))?;
        let stream = dialled
            .map_err(|error| DialError::Transport { address: address.clone(), reason: error.to_string() })?;
        let local = ends.over_websocket(matches!(address, Address::Wss { .. })).local;
        handshake(Connected { stream, ends: Ends { local, remote: address.clone(), process: None } }).await
    };
    let sockets = if hop == *address {
        resolve(address, limit).await
    } else {
        resolve_proxy(&hop, address, limit).await
    };
    race_attempts(address, sockets?, attempt).await
}
