//! Resolves host names, and races connection attempts to their IP addresses (Happy Eyeballs).

use std::{collections::VecDeque, io, net::SocketAddr, time::Duration};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{sleep, timeout};

use crate::{Address, DialError, announced};

/// Maximum number of addresses to try for one host name.
const ADDRESSES_MAX: usize = 8;
/// Delay before the next address is tried in parallel (RFC 8305 recommends 100 ms to 2 s).
const HEAD_START: Duration = Duration::from_millis(250);

/// Returns the sockets of `address` that the current dial may use.
pub(crate) async fn resolve(address: &Address, limit: Duration) -> Result<Vec<SocketAddr>, DialError> {
    announced::filter(address, look_up(address, limit).await?)
}

/// Returns the sockets of a configured proxy, after checking `address` as far as this host can resolve it.
#[cfg(feature = "websocket")]
pub(crate) async fn resolve_proxy(
    proxy: &Address,
    address: &Address,
    limit: Duration,
) -> Result<Vec<SocketAddr>, DialError> {
    if announced::is_active() {
        // A host behind a proxy may have no name server. The proxy may choose any of the addresses.
        let mut sockets = look_up(address, limit / 4).await.unwrap_or_default();
        sockets.extend(address.is_loopback().then_some(SocketAddr::from(([127, 0, 0, 1], 0))));
        sockets.into_iter().try_for_each(|socket| announced::filter(address, vec![socket]).map(drop))?;
    }
    look_up(proxy, limit).await
}

/// Resolves the host of `address`, unless it is already an IP address.
async fn look_up(address: &Address, limit: Duration) -> Result<Vec<SocketAddr>, DialError> {
    if let Some(socket) = address.socket() {
        return Ok(vec![socket]);
    }
    let Some(host_port) = address.host_and_port() else { return Err(DialError::Scheme(address.clone())) };
    let found = lookup_with_timeout(limit, tokio::net::lookup_host(host_port)).await;
    Ok(found.map_err(|source| DialError::Resolve { address: address.clone(), source })?.collect())
}

/// Tries the addresses of one host until an attempt succeeds. The next attempt starts when an earlier attempt
/// fails or is slow.
pub(crate) async fn race_attempts<T, F>(
    address: &Address,
    sockets: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, DialError>
where
    F: Future<Output = Result<T, DialError>>,
{
    let mut untried: VecDeque<_> = sockets.into_iter().take(ADDRESSES_MAX).collect();
    let mut attempts: FuturesUnordered<_> = untried.pop_front().map(&attempt).into_iter().collect();
    let mut failure = None;
    while !attempts.is_empty() {
        tokio::select! {
            biased;
            result = attempts.next() => match result {
                Some(Ok(connected)) => return Ok(connected),
                // Keep the earlier error: a rejection from one address is more informative than no response
                // from another.
                Some(Err(DialError::Unreachable(_) | DialError::NobodyListens(_))) if failure.is_some() => {}
                Some(Err(error)) => failure = Some(error),
                None => {}
            },
            () = sleep(HEAD_START), if !untried.is_empty() => {}
        }
        attempts.extend(untried.pop_front().map(&attempt));
    }
    Err(failure.unwrap_or_else(|| DialError::Unreachable(address.clone())))
}

/// Returns the result of a lookup, or an error if the name servers take longer than `limit`.
async fn lookup_with_timeout<T>(
    limit: Duration,
    lookup: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out =
        |_elapsed| io::Error::new(io::ErrorKind::TimedOut, format!("no name server answered in {limit:?}"));
    timeout(limit, lookup).await.map_err(timed_out)?
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lookup_is_limited_by_the_handshake_timeout() {
        let limit = Duration::from_secs(5);
        assert_eq!(lookup_with_timeout(limit, ready(Ok(1))).await.unwrap(), 1);
        let late = lookup_with_timeout::<()>(limit, pending()).await.unwrap_err();
        assert_eq!(
            (late.kind(), late.to_string().as_str()),
            (io::ErrorKind::TimedOut, "no name server answered in 5s")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_responding_address_wins_and_a_rejection_is_reported_rather_than_no_response() {
        let address: Address = "tcp://mesh.example:1".parse().unwrap();
        let sockets = |ports: &[u16]| ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect();
        let attempt = |socket: SocketAddr| {
            let address = address.clone();
            async move {
                match socket.port() {
                    1 => pending().await,
                    2 => Err(DialError::Transport { address, reason: "refused".to_owned() }),
                    3 => Err(DialError::NobodyListens(address)),
                    port => Ok(port),
                }
            }
        };
        assert_eq!(race_attempts(&address, sockets(&[1, 2, 9]), attempt).await.unwrap(), 9);
        let refused = race_attempts(&address, sockets(&[2, 3]), attempt).await.unwrap_err();
        assert!(matches!(refused, DialError::Transport { .. }), "{refused}");
        let no_address = race_attempts(&address, sockets(&[]), attempt).await.unwrap_err();
        assert!(matches!(no_address, DialError::Unreachable(_)), "{no_address}");
    }
}
