//! Finds the nodes of this host by their address files in the data directory.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use qmesh::__cli::read_address_file;

use super::race::Candidate;

/// Maximum number of nodes to try, which limits the delay caused by stale address files.
const NODES_MAX: usize = 64;

/// When a node started, and where it listens.
struct AddressFile {
    modified_at: Duration,
    candidates: Vec<Candidate>,
}

/// Reads the addresses of the node `name`, or of all nodes on this host, oldest first. The result includes
/// killed nodes, which leave their file behind.
pub(super) fn read(data_dir: &Path, name: Option<&str>) -> Vec<Candidate> {
    let entries = fs::read_dir(data_dir.join("nodes")).into_iter().flatten().filter_map(Result::ok);
    let mut found: Vec<_> = entries
        .filter_map(|entry| {
            let node = entry.file_name().into_string().ok()?;
            let is_match = name.is_none_or(|name| name == node);
            is_match.then(|| read_node(&entry.path(), &node))?
        })
        .collect();
    found.sort_by_key(|file| file.modified_at);
    found.truncate(NODES_MAX);
    found.into_iter().flat_map(|file| file.candidates).collect()
}

fn read_node(directory: &Path, node: &str) -> Option<AddressFile> {
    let path = directory.join("address");
    let addresses = read_address_file(&path).ok().filter(|addresses| !addresses.is_empty())?;
    let modified_at = fs::metadata(&path).and_then(|file| file.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
    let modified_at = modified_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let candidates =
        addresses.into_iter().map(|address| Candidate { name: Some(node.to_owned()), address }).collect();
    Some(AddressFile { modified_at, candidates })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_addresses_are_skipped() {
        let data_dir = tempfile::tempdir().unwrap();
        for (node, text) in [("a", "quic://127.0.0.1:1\nquic://127.0.0.1:2\n"), ("b", "half writ"), ("c", "")]
        {
            let directory = data_dir.path().join("nodes").join(node);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("address"), text).unwrap();
        }
        let found: Vec<_> =
            read(data_dir.path(), None).into_iter().map(|candidate| candidate.address.to_string()).collect();
        assert_eq!(found, ["quic://127.0.0.1:1", "quic://127.0.0.1:2"]);
        assert!(read(data_dir.path(), Some("b")).is_empty());
        assert!(read(&data_dir.path().join("nothing"), None).is_empty());
    }
}
