//! Reads the notifications that a program sends to its service manager.

use std::{io, os::unix::net::UnixDatagram};

/// Receives the next notification.
///
/// # Errors
/// Fails if the read timeout of the socket has passed.
pub fn next_notification(socket: &UnixDatagram) -> io::Result<String> {
    let mut text = [0; 256];
    loop {
        match socket.recv(&mut text) {
            // Retry, because the exit of any child process interrupts a read that has a timeout.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            length => return Ok(String::from_utf8_lossy(&text[..length?]).into_owned()),
        }
    }
}
