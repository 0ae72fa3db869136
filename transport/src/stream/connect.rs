//! Opens a byte stream to an address of any supported scheme.

#[cfg(feature = "websocket")]
use tokio::time::timeout;

#[cfg(unix)]
use super::unix;
use super::{StreamConfig, sessions::Ends, tcp};
#[cfg(feature = "websocket")]
use crate::websocket::Web;
use crate::{
    Address, DialError,
    hosts::{race_attempts, resolve},
    sniff::ByteStream,
};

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
            let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
            let web = Web::new(&config.web).map_err(|error| failed(error.to_string()))?;
            let hop = web.next_hop(address);
            let attempt = async |socket| {
                let Connected { stream, ends } = tcp::connect(&hop, socket, limit).await?;
                let dialled = timeout(limit, web.dial(stream, address)).await;
                let dialled = dialled.map_err(|_elapsed| DialError::Unreachable(address.clone()))?;
                let stream = dialled.map_err(|error| failed(error.to_string()))?;
                let local = ends.over_websocket(matches!(address, Address::Wss { .. })).local;
                handshake(Connected { stream, ends: Ends { local, remote: address.clone(), process: None } })
                    .await
            };
            race_attempts(address, resolve(&hop, limit).await?, attempt).await
        }
        #[cfg(unix)]
        Address::Unix(path) => handshake(unix::connect(address, path)?).await,
        _ => Err(DialError::Scheme(address.clone())),
    }
}
