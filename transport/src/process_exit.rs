//! Asks the OS whether a local process has exited.

#[cfg(unix)]
use std::time::Duration;

#[cfg(unix)]
use tokio::{io::AsyncReadExt as _, net::UnixStream, time::timeout};

use crate::Address;
#[cfg(unix)]
use crate::stream::unix;

/// How long an exiting process may take to close its sockets on a busy host.
#[cfg(unix)]
const EXIT_GRACE: Duration = Duration::from_millis(500);

/// Returns `true` if the OS reports that nothing listens on the address, which means that the listening
/// process has exited. Only a Unix socket can prove this, because a loopback address may refer to another
/// host. Returns `false` for all other addresses.
///
/// # Cancel safety
/// Cancel safe.
#[doc(alias = "has_exited")]
pub async fn is_deserted(address: &Address) -> bool {
    match address {
        #[cfg(unix)]
        Address::Unix(path) => is_socket_deserted(path).await,
        _ => false,
    }
}

#[cfg(unix)]
async fn is_socket_deserted(path: &str) -> bool {
    // Wait briefly for this probe connection to close, which happens when the listener does. The OS closes a
    // killed process's sockets one by one, so its listener may outlive its sessions.
    let probe = unix::open(path.as_ref()).and_then(|socket| UnixStream::from_std(socket.into()));
    let stays_open = match probe {
        Ok(mut stream) => timeout(EXIT_GRACE, stream.read_u8()).await.is_err(),
        Err(_) => false,
    };
    !stays_open && unix::is_unbound(path.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_unix_socket_can_prove_an_exit() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::tcp(listener.local_addr().unwrap());
        drop(listener);
        assert!(!is_deserted(&address).await, "a loopback address may refer to another host");
        assert!(!is_deserted(&Address::memory("lobby")).await, "the OS knows no memory addresses");
        let quic: Address = "quic://127.0.0.1:1".parse().unwrap();
        assert!(!is_deserted(&quic).await, "no response does not prove an exit");
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_socket_file_without_a_listener_proves_an_exit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.sock");
        let address = Address::unix(path.to_str().unwrap());
        assert!(is_deserted(&address).await, "the socket does not exist");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        assert!(!is_deserted(&address).await);
        // Dropping the listener leaves the socket file behind, as killing the process would.
        drop(listener);
        assert!(path.exists() && is_deserted(&address).await);
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_listener_that_closes_during_the_probe_proves_an_exit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.sock");
        let address = Address::unix(path.to_str().unwrap());
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let (is_deserted, ()) = tokio::join!(biased; is_deserted(&address), async { drop(listener) });
        assert!(is_deserted, "the listener closed during the probe");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_socket_with_a_long_path_proves_an_exit() {
        let dir = tempfile::Builder::new().prefix(&"long".repeat(40)).tempdir().unwrap();
        let path = dir.path().join("node.sock");
        let address = Address::unix(path.to_str().unwrap());
        let socket = unix::listen(&path, 8).unwrap();
        assert!(!is_deserted(&address).await);
        let listener = socket.listener;
        let (is_deserted, ()) = tokio::join!(biased; is_deserted(&address), async { drop(listener) });
        assert!(path.exists() && is_deserted);
    }
}
