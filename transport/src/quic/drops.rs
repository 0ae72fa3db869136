//! Counts the packets that the OS drops because it has granted a smaller receive buffer than requested.

use std::{fs, io, net::UdpSocket};

/// The packets that the OS has dropped at a socket whose receive buffer is smaller than
/// [`QuicConfig::udp_buffer`](super::QuicConfig::udp_buffer).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BufferDrops {
    /// The number of dropped packets since the socket was bound.
    pub packets: u64,
    /// The size of the receive buffer that the OS has granted.
    pub buffer_bytes: usize,
}

/// A socket whose receive buffer is smaller than requested.
#[derive(Debug)]
pub(super) struct SmallBuffer {
    bytes: usize,
    /// The kernel's table of the sockets of this address family.
    table: &'static str,
    /// Identifies the socket in that table.
    inode: u64,
}

impl SmallBuffer {
    /// Returns `None` if the socket has the `requested` buffer.
    #[cfg(target_os = "linux")]
    pub(super) fn of(socket: &UdpSocket, requested: usize) -> io::Result<Option<Self>> {
        use std::os::{fd::OwnedFd, unix::fs::MetadataExt as _};

        // Linux allocates twice the granted size, half of it for its own bookkeeping, and reports the doubled
        // size: socket(7).
        let bytes = socket2::SockRef::from(socket).recv_buffer_size()? / 2;
        if bytes >= requested {
            return Ok(None);
        }
        let table = if socket.local_addr()?.is_ipv6() { "/proc/net/udp6" } else { "/proc/net/udp" };
        let inode = fs::File::from(OwnedFd::from(socket.try_clone()?)).metadata()?.ino();
        Ok(Some(Self { bytes, table, inode }))
    }

    /// Returns `None`, because only Linux counts the drops of each socket.
    #[cfg(not(target_os = "linux"))]
    pub(super) fn of(_socket: &UdpSocket, _requested: usize) -> io::Result<Option<Self>> {
        Ok(None)
    }

    /// Returns `None` if the process cannot read the kernel's table, as in a sandbox without `/proc`.
    pub(super) fn drops(&self) -> Option<BufferDrops> {
        let table = fs::read_to_string(self.table).ok()?;
        Some(BufferDrops { packets: drops_in(&table, self.inode)?, buffer_bytes: self.bytes })
    }
}

/// Reads the drops of one socket from the text of `/proc/net/udp`.
pub(crate) fn drops_in(table: &str, inode: u64) -> Option<u64> {
    const INODE_COLUMN: usize = 9;
    const DROPS_COLUMN: usize = 12;
    let number = |row: &str, column| row.split_whitespace().nth(column)?.parse::<u64>().ok();
    let row = table.lines().find(|row| number(row, INODE_COLUMN) == Some(inode))?;
    number(row, DROPS_COLUMN)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::quic::socket;

    /// Below the limit of any system.
    const BUFFER_BYTES: usize = 32 << 10;

    fn bind() -> UdpSocket {
        socket::bind(([127, 0, 0, 1], 0).into(), BUFFER_BYTES).unwrap()
    }

    #[test]
    fn the_reported_buffer_size_excludes_kernel_bookkeeping() {
        assert!(SmallBuffer::of(&bind(), BUFFER_BYTES).unwrap().is_none());
        assert_eq!(SmallBuffer::of(&bind(), BUFFER_BYTES + 1).unwrap().unwrap().bytes, BUFFER_BYTES);
    }

    #[test]
    fn each_socket_has_its_own_count() {
        let sender = bind();
        let receiver = bind();
        for _ in 0..200 {
            sender.send_to(&[0; 1200], receiver.local_addr().unwrap()).unwrap();
        }
        let dropped = |socket| SmallBuffer::of(socket, usize::MAX).unwrap().unwrap().drops().unwrap().packets;
        assert!((100..200).contains(&dropped(&receiver)), "{}", dropped(&receiver));
        assert_eq!(dropped(&sender), 0);
    }
}
