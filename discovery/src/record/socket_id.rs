//! Identifies a Unix socket across hosts, so that a node never dials a path that belongs to another host, or
//! to a container with a different file system.

#[cfg(unix)]
use std::{
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt},
};

#[cfg(unix)]
use xxhash_rust::xxh3::xxh3_64;

/// The file with a random id that Linux generates at each boot. On other systems, the socket id is based on
/// the file's metadata alone.
#[cfg(unix)]
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Returns the id of the socket at this path, as this process sees it, or `None` if there is no socket.
#[cfg(unix)]
pub(super) fn socket_id_of(path: &str) -> Option<u64> {
    let file = fs::symlink_metadata(path).ok().filter(|file| file.file_type().is_socket())?;
    let mut identity = fs::read(BOOT_ID).unwrap_or_default();
    identity.extend(file.dev().to_be_bytes());
    identity.extend(file.ino().to_be_bytes());
    identity.extend(file.mtime().to_be_bytes());
    identity.extend(file.mtime_nsec().to_be_bytes());
    Some(xxh3_64(&identity))
}

/// Returns `None`, because this system has no Unix sockets.
#[cfg(not(unix))]
pub(super) fn socket_id_of(_path: &str) -> Option<u64> {
    None
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::net::UnixListener;

    use qmesh_test_support::files::move_file;

    use super::*;

    #[test]
    fn each_socket_has_a_unique_id_regardless_of_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let _one = UnixListener::bind(path("one")).unwrap();
        let _other = UnixListener::bind(path("other")).unwrap();
        let one = socket_id_of(&path("one")).unwrap();
        assert_ne!(Some(one), socket_id_of(&path("other")));
        move_file(path("one"), path("moved"));
        assert_eq!((socket_id_of(&path("moved")), socket_id_of(&path("one"))), (Some(one), None));
    }

    #[test]
    fn a_regular_file_has_no_socket_id() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "").unwrap();
        assert_eq!(socket_id_of(path.to_str().unwrap()), None);
    }
}
