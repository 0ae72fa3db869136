//! Staggered dials to several addresses of one node, so that a blocked path adds little delay.

use std::{collections::VecDeque, time::Duration};

use futures_util::{
    future::BoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use qmesh_transport::Address;
use tokio::time::sleep;

/// Delay before the next address is dialled in parallel.
const HEAD_START: Duration = Duration::from_millis(250);
/// The same delay after a Unix socket. That path is never blocked, so a slow handshake means a busy peer, and
/// further handshakes would add to its load.
const UNIX_HEAD_START: Duration = Duration::from_secs(3);

/// The result of dialling several addresses of one node.
#[derive(Debug)]
pub(crate) struct Dialled<T, E> {
    /// The first session that was established, if any.
    pub(crate) session: Option<T>,
    /// The addresses that were dialled without success.
    pub(crate) failed: Vec<FailedAddress<E>>,
}

/// An address that did not yield a session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FailedAddress<E> {
    pub(crate) address: Address,
    /// `None` if the dial was still pending when another address yielded the session.
    pub(crate) error: Option<E>,
}

/// A dial error that may be a refusal by a node, rather than a failure of the network path to that node.
pub(crate) trait MaybeRefusal {
    /// Whether the node has answered, and one side refuses the other.
    fn is_refusal(&self) -> bool;
}

/// Dials a node's addresses in order until one yields a session. The next attempt starts when one fails, or
/// after [`HEAD_START`] without a response.
///
/// A refusal is final for its host, so no further address of that host is dialled.
///
/// `greet` turns a new session into the caller's result, for example by exchanging hellos.
pub(crate) async fn dial_first<'a, S, T, E: MaybeRefusal>(
    addresses: Vec<Address>,
    dial: impl Fn(Address) -> BoxFuture<'a, Result<S, E>>,
    greet: impl Fn(Address, S) -> BoxFuture<'a, Result<T, E>>,
) -> Dialled<T, E> {
    let mut waiting = VecDeque::from(addresses);
    let (mut in_flight, mut attempts) = (Vec::new(), FuturesUnordered::new());
    let mut failed = Vec::new();
    loop {
        if let Some(address) = waiting.pop_front() {
            in_flight.push(address.clone());
            let dialling = dial(address.clone());
            attempts.push(async move { (address, dialling.await) });
        }
        let is_local = matches!(in_flight.as_slice(), [Address::Unix(_)]);
        let (address, dialled) = tokio::select! {
            biased;
            Some(answer) = attempts.next() => answer,
            () = sleep(if is_local { UNIX_HEAD_START } else { HEAD_START }), if !waiting.is_empty() => continue,
            else => return Dialled { session: None, failed },
        };
        in_flight.retain(|other| *other != address);
        // The other attempts are suspended during the greeting, so that the peer sees only one hello.
        let greeted = match dialled {
            Ok(session) => greet(address.clone(), session).await,
            Err(error) => Err(error),
        };
        match greeted {
            Ok(session) => {
                failed.extend(in_flight.into_iter().map(|address| FailedAddress { address, error: None }));
                return Dialled { session: Some(session), failed };
            }
            Err(error) => {
                if error.is_refusal() {
                    waiting.retain(|other| !is_same_host(&address, other));
                }
                failed.push(FailedAddress { address, error: Some(error) });
            }
        }
    }
}

/// Whether `refusing` and `other` appear to belong to the same node.
fn is_same_host(refusing: &Address, other: &Address) -> bool {
    // An address without a host never matches: a Unix socket may refuse another user, whom other paths would
    // accept.
    let Some((host, _)) = refusing.host_and_port() else { return false };
    other.host_and_port().is_some_and(|(other, _)| other == host)
}

impl<T, E: MaybeRefusal> Dialled<T, E> {
    /// Returns the session, or the most informative error: a refusal, or else the earliest error. The
    /// error is `None` if there was no address.
    pub(crate) fn into_result(self) -> Result<T, Option<E>> {
        let Some(session) = self.session else {
            let mut errors: Vec<_> = self.failed.into_iter().filter_map(|failed| failed.error).collect();
            let most_informative = errors.iter().position(MaybeRefusal::is_refusal).unwrap_or(0);
            return Err((!errors.is_empty()).then(|| errors.swap_remove(most_informative)));
        };
        Ok(session)
    }
}

/// Expands a user-supplied address with a TCP fallback on the same port, in case UDP is blocked.
pub(crate) fn with_tcp_fallback(address: &Address) -> Vec<Address> {
    std::iter::once(address.clone()).chain(address.over_tcp()).collect()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;

    /// The simulated behaviour of an address, with its delay in milliseconds.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Path {
        Opens(u64),
        Fails(u64),
        Refuses(u64),
        Blocked,
    }

    impl MaybeRefusal for Path {
        fn is_refusal(&self) -> bool {
            matches!(self, Self::Refuses(_))
        }
    }

    /// Dials the addresses. Returns the one that gave the session, how many milliseconds that took,
    /// and the addresses that were dialled.
    async fn dial(paths: &[(&str, Path)]) -> (Dialled<String, Path>, u128, Vec<String>) {
        let (start, dialled) = (Instant::now(), Mutex::new(Vec::new()));
        let addresses = paths.iter().map(|(address, _)| address.parse().unwrap()).collect();
        let dial = |address: Address| {
            let address = address.to_string();
            dialled.lock().push(address.clone());
            let path = paths.iter().find(|(other, _)| *other == address).unwrap().1;
            async move {
                match path {
                    Path::Opens(after) => sleep(Duration::from_millis(after)).map(|()| Ok(address)).await,
                    Path::Fails(after) | Path::Refuses(after) => {
                        sleep(Duration::from_millis(after)).map(|()| Err(path)).await
                    }
                    Path::Blocked => std::future::pending().await,
                }
            }
            .boxed()
        };
        let result = dial_first(addresses, dial, |_, session| async move { Ok(session) }.boxed()).await;
        (result, start.elapsed().as_millis(), dialled.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_path_delays_the_dial_by_250_ms() {
        let paths =
            [("quic://a:1", Path::Blocked), ("tcp://a:1", Path::Opens(3)), ("ws://a/", Path::Opens(1))];
        let (result, ms, dialled) = dial(&paths).await;
        assert_eq!((result.session.unwrap().as_str(), ms), ("tcp://a:1", 253));
        assert_eq!(dialled, ["quic://a:1", "tcp://a:1"]);
        assert_eq!(result.failed, [FailedAddress { address: "quic://a:1".parse().unwrap(), error: None }]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_path_adds_no_delay() {
        let (result, ms, _) = dial(&[("quic://a:1", Path::Fails(2)), ("tcp://a:1", Path::Opens(3))]).await;
        assert_eq!((result.session.unwrap().as_str(), ms), ("tcp://a:1", 5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_path_wins_over_a_blocked_costlier_path() {
        let (result, ms, _) = dial(&[("quic://a:1", Path::Opens(400)), ("tcp://a:1", Path::Blocked)]).await;
        assert_eq!((result.session.unwrap().as_str(), ms), ("quic://a:1", 400));
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_peer_on_this_host_gets_one_handshake() {
        let (_, ms, dialled) =
            dial(&[("unix:///a", Path::Opens(2000)), ("quic://a:1", Path::Opens(1))]).await;
        assert_eq!((ms, dialled.len()), (2000, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_final_for_the_host() {
        let paths =
            [("quic://a:1", Path::Refuses(2)), ("tcp://a:1", Path::Opens(3)), ("quic://b:1", Path::Fails(1))];
        let (result, ms, dialled) = dial(&paths).await;
        assert_eq!(dialled, ["quic://a:1", "quic://b:1"], "the address on another host is still dialled");
        assert_eq!((result.into_result(), ms), (Err(Some(Path::Refuses(2))), 3));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_dialled_without_an_address() {
        assert_eq!(dial(&[]).await.0.into_result(), Err(None));
    }
}
