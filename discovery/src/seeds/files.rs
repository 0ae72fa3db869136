//! Reads seed addresses from a data directory: the addresses of the nodes on this host, and the addresses
//! that the host contacted when it joined the mesh.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use qmesh_transport::{Address, files};

use super::SeedError;

/// The size limit for a file of addresses, which each round of seeds reads again.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Reads `<data>/seeds` and `<data>/nodes/*/address` on a blocking thread.
pub(super) async fn read(data: PathBuf) -> Result<Vec<Address>, SeedError> {
    let path = data.clone();
    let read = tokio::task::spawn_blocking(move || read_all(&data)).await;
    read.unwrap_or_else(|panic| Err(SeedError::Files { path, source: io::Error::other(panic) }))
}

fn read_all(data: &Path) -> Result<Vec<Address>, SeedError> {
    let path = data.join("seeds");
    let seeds = read_address_file(&path).map_err(|source| SeedError::Files { path, source })?;
    let nodes = read_nodes(data).map_err(|source| SeedError::Files { path: data.join("nodes"), source })?;
    Ok([seeds, nodes].concat())
}

fn read_nodes(data: &Path) -> io::Result<Vec<Address>> {
    let mut addresses = Vec::new();
    let entries = match fs::read_dir(data.join("nodes")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(addresses),
        entries => entries?,
    };
    let owner = owner_of(&fs::metadata(data)?);
    for entry in entries {
        let path = entry?.path().join("address");
        // A power failure can leave a damaged file, which must not hide the other nodes.
        match read_address_file(&path) {
            Ok(of_node) => addresses.extend(addresses_to_dial(of_node, owner)),
            Err(error) => log_skipped(&path, &error),
        }
    }
    Ok(addresses)
}

/// Selects the addresses to dial for a node. If the node has a Unix socket that belongs to `owner`, the user
/// who owns the data directory, returns only that socket. Otherwise returns the node's network addresses. A
/// TCP address with the same host and port as a QUIC address is omitted, since dialling QUIC also tries TCP.
fn addresses_to_dial(addresses: Vec<Address>, owner: Option<u32>) -> Vec<Address> {
    let can_open =
        |path: &str| owner.is_some() && fs::metadata(path).is_ok_and(|socket| owner_of(&socket) == owner);
    let is_local_socket = |address: &&Address| matches!(address, Address::Unix(path) if can_open(path));
    if let Some(socket) = addresses.iter().find(is_local_socket) {
        return vec![socket.clone()];
    }
    let has_quic_on_same_port = |address: &Address| {
        let is_quic_on_same_port = |other: &Address| {
            matches!(other, Address::Quic { .. }) && other.host_and_port() == address.host_and_port()
        };
        matches!(address, Address::Tcp { .. }) && addresses.iter().any(is_quic_on_same_port)
    };
    addresses
        .iter()
        .filter(|address| !matches!(address, Address::Unix(_)) && !has_quic_on_same_port(address))
        .cloned()
        .collect()
}

/// Returns the user id of a file's owner.
#[cfg(unix)]
fn owner_of(file: &fs::Metadata) -> Option<u32> {
    Some(std::os::unix::fs::MetadataExt::uid(file))
}

/// Returns `None`, because this system has no user ids or Unix sockets.
#[cfg(not(unix))]
fn owner_of(_file: &fs::Metadata) -> Option<u32> {
    None
}

/// Reads the addresses in one file. A file that is missing or belongs to another user has none.
///
/// # Errors
/// The file is too large, or is not text.
pub fn read_address_file(path: &Path) -> io::Result<Vec<Address>> {
    match files::read_text(path, FILE_BYTES_MAX) {
        Ok(text) => Ok(addresses_in(&text).collect()),
        Err(error) if matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::InvalidData) => Err(error),
        Err(error) => {
            log_skipped(path, &error);
            Ok(Vec::new())
        }
    }
}

fn log_skipped(path: &Path, error: &io::Error) {
    tracing::debug!(target: "qmesh::discovery", path = %path.display(), %error, "cannot read the address file");
}

/// The addresses in `text`, one per line. Other lines are skipped.
pub(super) fn addresses_in(text: &str) -> impl Iterator<Item = Address> {
    files::lines(text).filter_map(|line| line.trim().parse().ok())
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_seed_file_is_read_whole_or_refused() {
        let data = tempfile::tempdir().unwrap();
        let seeds = data.path().join("seeds");
        fs::write(&seeds, format!("\u{feff}{}", "quic://127.0.0.1:1\r\n".repeat(1000))).unwrap();
        assert_eq!(read_all(data.path()).unwrap().len(), 1000);
        fs::write(&seeds, "quic://127.0.0.1:1\r".repeat(2)).unwrap();
        assert_eq!(read_all(data.path()).unwrap().len(), 2);
        fs::write(&seeds, b"# M\xfcller\nquic://127.0.0.1:1\n").unwrap();
        assert!(matches!(read_all(data.path()), Err(SeedError::Files { path, .. }) if path == seeds));
    }

    #[test]
    fn a_node_is_dialled_at_its_socket_or_else_at_its_ports() {
        let read = |text: &str| addresses_in(text).collect::<Vec<_>>();
        let ports = "quic://127.0.0.1:1\ntcp://127.0.0.1:1\ntcp://127.0.0.1:2";
        let gone = read(&format!("{ports}\nunix:///nowhere/socket"));
        assert_eq!(addresses_to_dial(gone, Some(0)), read("quic://127.0.0.1:1\ntcp://127.0.0.1:2"));
        let file = tempfile::NamedTempFile::new().unwrap();
        let socket = format!("unix://{}", file.path().display());
        let (all, owner) = (read(&format!("{ports}\n{socket}")), file.path().metadata().unwrap().uid());
        assert_eq!(addresses_to_dial(all.clone(), Some(owner)), read(&socket));
        assert_eq!(addresses_to_dial(all, Some(owner + 1)), read("quic://127.0.0.1:1\ntcp://127.0.0.1:2"));
    }
}
