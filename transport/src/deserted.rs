//! Whether a process of this host has ended, as the system knows it.

use std::io;

use crate::Address;

/// Whether the system says that nobody listens at the address, so that the process that did has ended.
/// Only a Unix socket can prove that: a loopback address may be that of another host.
/// False for all other addresses, and if somebody listens.
///
/// # Cancel safety
/// Cancel safe.
pub async fn is_deserted(address: &Address) -> bool {
    let refused: io::Result<()> = match address {
        #[cfg(unix)]
        Address::Unix(path) => tokio::net::UnixStream::connect(path).await.map(drop),
        _ => return false,
    };
    let is_proof =
        |error: io::Error| matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound);
    refused.is_err_and(is_proof)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_what_the_system_proves_counts() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::tcp(listener.local_addr().unwrap());
        drop(listener);
        assert!(!is_deserted(&address).await, "each host has a loopback address");
        assert!(!is_deserted(&Address::memory("lobby")).await, "nothing is known");
        let quic: Address = "quic://127.0.0.1:1".parse().unwrap();
        assert!(!is_deserted(&quic).await, "silence proves nothing");
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_socket_that_was_left_behind_is_deserted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.sock");
        let address = Address::unix(path.to_str().unwrap());
        assert!(is_deserted(&address).await, "there is none");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        assert!(!is_deserted(&address).await);
        // The file stays, as after a kill.
        drop(listener);
        assert!(path.exists() && is_deserted(&address).await);
    }
}
