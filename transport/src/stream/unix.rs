//! Unix sockets as byte streams, with peer credential checks and removal of stale socket files.

use std::{
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::{
        fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
        net::{UnixDatagram, UnixListener as StdListener},
    },
    path::{Path, PathBuf},
};

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{UnixListener, UnixStream};

use super::{connect::Connected, sessions::Ends, unix_stream::QuietStream};
use crate::{Address, DialError, files::owner, mux::SideRole};

/// The mode of a socket file: accessible only to our own user.
const MODE: u32 = 0o600;
/// The user id of root.
const ROOT: u32 = 0;
/// Maximum number of attempts to take over a path from a dead process, when other processes race for it.
const ATTEMPTS: usize = 3;

/// A listener's socket file. It is removed on drop, unless another socket has replaced it.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    file_id: FileId,
}

/// Distinguishes a file from a later file at the same path.
#[derive(Debug, PartialEq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// A listener and its socket file.
#[derive(Debug)]
pub(crate) struct ListeningSocket {
    pub(crate) listener: UnixListener,
    pub(super) file: SocketFile,
}

/// Listens on the socket `path`, replacing a stale socket left by a dead process. Fails with
/// [`ErrorKind::AddrInUse`] if another process is listening there.
pub(crate) fn listen(path: &Path, backlog: usize) -> io::Result<ListeningSocket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    for attempt in 1.. {
        match ShortPath::new(path)?.with_path(|path| socket.bind(&SockAddr::unix(path)?)) {
            Ok(()) => break,
            Err(error) if error.kind() == ErrorKind::AddrInUse && attempt < ATTEMPTS => remove_stale(path)?,
            Err(error) => return Err(error),
        }
    }
    let file = SocketFile { path: path.to_owned(), file_id: file_id(path)? };
    // Restrict access before `listen`. Until then no connection is possible, so other users never have
    // access.
    fs::set_permissions(path, Permissions::from_mode(MODE))?;
    // Otherwise, the directory's owner could not replace the socket of a killed process of root.
    owner::chown_path(path);
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    Ok(ListeningSocket { listener: UnixListener::from_std(StdListener::from(socket))?, file })
}

/// Connects to the socket `path`.
pub(super) fn connect(address: &Address, path: &str) -> Result<Connected, DialError> {
    let stream = open(Path::new(path)).map_err(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => DialError::NobodyListens(address.clone()),
        ErrorKind::PermissionDenied => DialError::RefusedByPeer {
            address: address.clone(),
            reason: "its socket accepts only processes of the user who owns it".to_owned(),
        },
        // The listener's backlog is full.
        ErrorKind::WouldBlock => DialError::Unreachable(address.clone()),
        _ => DialError::Transport { address: address.clone(), reason: error.to_string() },
    })?;
    let failed =
        |error: io::Error| DialError::Transport { address: address.clone(), reason: error.to_string() };
    let stream = UnixStream::from_std(stream.into()).map_err(failed)?;
    match ends(&stream, address, SideRole::Dialer).map_err(failed)? {
        // `QuietStream` wraps the socket to avoid spurious wake-ups.
        Ok(ends) => Ok(Connected { stream: Box::new(QuietStream::new(stream).map_err(failed)?), ends }),
        Err(reason) => Err(DialError::RefusedPeer { address: address.clone(), reason }),
    }
}

/// Returns the connection's addresses and the peer's process id, if the peer process belongs to a trusted
/// user. Otherwise returns the reason for rejecting the peer.
pub(super) fn ends(
    stream: &UnixStream,
    address: &Address,
    role: SideRole,
) -> io::Result<Result<Ends, String>> {
    let peer = stream.peer_cred()?;
    // Get our own user id from a socket pair, both ends of which are ours.
    let (theirs, ours) = (peer.uid(), UnixStream::pair()?.0.peer_cred()?.uid());
    if !trusts(ours, theirs, role) {
        return Ok(Err(format!("its process belongs to user {theirs}, ours to user {ours}")));
    }
    let process = peer.pid().and_then(|process| u32::try_from(process).ok());
    Ok(Ok(Ends { local: address.clone(), remote: address.clone(), process }))
}

/// Whether user `ours` trusts user `theirs`. Each user trusts itself and root. Root may also dial every user.
fn trusts(ours: u32, theirs: u32, role: SideRole) -> bool {
    theirs == ours || theirs == ROOT || (ours == ROOT && role == SideRole::Dialer)
}

// === impl SocketFile ===

impl Drop for SocketFile {
    fn drop(&mut self) {
        if file_id(&self.path).is_ok_and(|file_id| file_id == self.file_id) {
            // If this fails, the next listener replaces the file.
            drop(fs::remove_file(&self.path));
        }
    }
}

// === files ===

/// Connects a non-blocking socket to `path`.
pub(crate) fn open(path: &Path) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    ShortPath::new(path)?.with_path(|path| match socket.connect(&SockAddr::unix(path)?) {
        // macOS refuses connections when the backlog is full. Report that as `WouldBlock`, as Linux does.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused && !is_unbound(path) => {
            Err(ErrorKind::WouldBlock.into())
        }
        connected => connected,
    })?;
    Ok(socket)
}

/// Returns `true` if no process has a socket bound to `path`.
///
/// A refused stream connection does not prove this, because macOS also refuses connections when the backlog
/// is full. So the probe is a datagram socket, which never reaches the backlog: if a stream socket is bound
/// to `path`, connecting fails with `EPROTOTYPE`.
pub(crate) fn is_unbound(path: &Path) -> bool {
    ShortPath::new(path)
        .and_then(|short| short.with_path(|path| UnixDatagram::unbound()?.connect(path)))
        .is_err_and(|error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound))
}

/// Removes a stale socket left by a process that has exited.
///
/// # Errors
/// [`ErrorKind::AddrInUse`] if a process is still listening, and [`ErrorKind::AlreadyExists`] if the file is
/// not a socket.
fn remove_stale(path: &Path) -> io::Result<()> {
    let inode = match fs::symlink_metadata(path) {
        Ok(file) if file.file_type().is_socket() => file.ino(),
        Ok(_) => {
            return Err(io::Error::new(
                ErrorKind::AlreadyExists,
                "a file that is not a socket exists at this path",
            ));
        }
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    check_stale(path)?;
    // A live socket may have replaced the file since the check. So move the file aside first, and restore it
    // if a process is listening on it.
    let moved_path = path.with_file_name(format!(".{inode:x}"));
    #[expect(clippy::disallowed_methods, reason = "a socket has no content")]
    match fs::rename(path, &moved_path) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    let stale_check = check_stale(&moved_path);
    if stale_check.is_err() {
        fs::hard_link(&moved_path, path)?;
    }
    fs::remove_file(&moved_path)?;
    stale_check
}

/// Checks that no process is listening on a socket.
fn check_stale(path: &Path) -> io::Result<()> {
    match open(path) {
        Err(error) if [ErrorKind::ConnectionRefused, ErrorKind::NotFound].contains(&error.kind()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(error),
        Ok(_) | Err(_) => Err(io::Error::new(ErrorKind::AddrInUse, "another process listens there")),
    }
}

fn file_id(path: &Path) -> io::Result<FileId> {
    let file = fs::symlink_metadata(path)?;
    Ok(FileId { device: file.dev(), inode: file.ino() })
}

/// A socket path that fits the OS limit of about a hundred bytes. On Linux, a longer path is reached through
/// an open descriptor of its directory.
struct ShortPath {
    path: PathBuf,
    /// Kept open while the path is in use.
    _directory: Option<fs::File>,
}

/// Maximum portable length of a socket path, in bytes. Longer paths can be bound only on Linux.
const PATH_BYTES_MAX: usize = 100;

// === impl ShortPath ===

impl ShortPath {
    fn new(path: &Path) -> io::Result<Self> {
        if path.as_os_str().len() <= PATH_BYTES_MAX {
            return Ok(Self { path: path.to_owned(), _directory: None });
        }
        #[cfg(target_os = "linux")]
        if let (Some(parent), Some(name)) = (path.parent(), path.file_name()) {
            use std::os::fd::AsRawFd as _;
            let directory = fs::File::open(parent)?;
            let link = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string());
            let short = link.join(name);
            // Without `/proc`, a live socket would seem to be missing.
            if short.as_os_str().len() <= PATH_BYTES_MAX && link.exists() {
                return Ok(Self { path: short, _directory: Some(directory) });
            }
        }
        let length = path.as_os_str().len();
        let why =
            format!("a socket path may have at most {PATH_BYTES_MAX} bytes, but this path has {length}");
        Err(io::Error::new(ErrorKind::InvalidInput, why))
    }

    /// Calls `action` with the path, which stays valid during the call.
    fn with_path<T>(&self, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        action(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_user_is_refused_unless_it_is_root_or_root_dials() {
        for role in [SideRole::Dialer, SideRole::Acceptor] {
            assert!(trusts(1000, 1000, role) && trusts(1000, ROOT, role));
            assert!(!trusts(1000, 1001, role));
        }
        assert!(trusts(ROOT, 1000, SideRole::Dialer));
        assert!(!trusts(ROOT, 1000, SideRole::Acceptor));
    }

    #[tokio::test]
    async fn a_stale_socket_is_replaced_but_a_live_socket_or_other_file_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.sock");
        let ListeningSocket { listener, file } = listen(&path, 8).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, MODE);
        assert_eq!(listen(&path, 8).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(listener);
        std::mem::forget(file);
        assert!(path.exists(), "the file remains, as after a kill");
        let ListeningSocket { listener: _listener, file } = listen(&path, 8).unwrap();
        drop(file);
        assert!(!path.exists());
        fs::write(&path, "notes").unwrap();
        assert_eq!(listen(&path, 8).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), "notes");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left behind");
    }

    /// A bound socket that does not listen refuses connections, as a full backlog does on macOS.
    #[tokio::test]
    async fn a_bound_socket_that_refuses_connections_is_not_dead() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.sock");
        let address = Address::unix(path.to_str().unwrap());
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
        socket.bind(&SockAddr::unix(&path).unwrap()).unwrap();
        assert_eq!(listen(&path, 8).unwrap_err().kind(), ErrorKind::AddrInUse);
        assert!(matches!(connect(&address, path.to_str().unwrap()), Err(DialError::Unreachable(_))));
        assert!(!crate::is_deserted(&address).await);
    }

    #[tokio::test]
    async fn dropping_a_listener_keeps_a_replacement_socket_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.sock");
        let ListeningSocket { listener: _first, file } = listen(&path, 8).unwrap();
        fs::remove_file(&path).unwrap();
        let _second = listen(&path, 8).unwrap();
        drop(file);
        assert!(path.exists());
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_long_socket_path_works() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a-directory-with-a-long-name/".repeat(10));
        fs::create_dir_all(&deep).unwrap();
        let path = deep.join("node.sock");
        let ListeningSocket { listener, file: _file } = listen(&path, 8).unwrap();
        let connected = open(&path).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let ends = ends(&stream, &Address::unix("/"), SideRole::Dialer).unwrap().unwrap();
        assert_eq!(ends.process, Some(std::process::id()));
        drop(connected);
        let refused = listen(&deep.join("n".repeat(120)), 8).unwrap_err().to_string();
        assert!(refused.contains("at most 100 bytes"), "{refused}");
    }
}
