//! A byte buffer whose capacity is charged to an account.

use std::{fmt, ops::Deref};

use super::{
    account::{Account, Reservation},
    ledger::Exhausted,
};

/// Collects a message as it arrives. It allocates for the bytes received, not for a length that a client claims.
pub struct Buffer {
    bytes: Vec<u8>,
    reservation: Reservation,
}

impl Buffer {
    /// Creates an empty buffer, which reserves nothing.
    #[must_use]
    pub const fn new(account: Account) -> Self {
        Self { bytes: Vec::new(), reservation: account.into_reservation() }
    }

    /// Appends bytes. The capacity doubles as needed, but not beyond `final_bytes_max`, the largest size that the
    /// message can reach.
    ///
    /// # Errors
    /// The buffer cannot grow, and is unchanged.
    pub fn extend(&mut self, bytes: &[u8], final_bytes_max: usize) -> Result<(), Exhausted> {
        let needed = self.bytes.len() + bytes.len();
        if needed > self.bytes.capacity() {
            let capacity = self.bytes.capacity().saturating_mul(2).min(final_bytes_max).max(needed);
            self.reservation.resize(capacity)?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Empties the buffer and releases its memory. A caller that keeps the bytes must reserve for them.
    pub fn take(&mut self) -> Vec<u8> {
        self.reservation.release();
        std::mem::take(&mut self.bytes)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Omits the bytes, which may be secret.
impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer").field("len", &self.bytes.len()).finish_non_exhaustive()
    }
}
