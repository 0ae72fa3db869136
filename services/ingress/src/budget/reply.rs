//! The memory for the reply to one call, from its arrival until it is converted.

use parking_lot::Mutex;
use qmesh::{Failure, raw::Meter};

use super::{account::Reservation, convert::convert_within, shortage::Shortage};

/// A reply up to this size is part of a call's fixed overhead while it is queued.
const UNMETERED_REPLY_BYTES_MAX: usize = 1 << 10;

/// Grows a call's reservation when its reply arrives, even if the listener is not polling the call.
#[derive(Debug)]
pub struct ReplyMeter(Mutex<State>);

#[derive(Debug)]
struct State {
    reservation: Reservation,
    shortage: Option<Shortage>,
}

// === impl ReplyMeter ===

impl ReplyMeter {
    /// Creates a meter. A reply that fits into `reservation` is never rejected.
    #[must_use]
    pub const fn new(reservation: Reservation) -> Self {
        Self(Mutex::new(State { reservation, shortage: None }))
    }

    /// Grows the reservation to at least `bytes`.
    ///
    /// # Errors
    /// The growth does not fit.
    pub fn grow_to(&self, bytes: usize) -> Result<(), Shortage> {
        self.with(|reservation| reservation.grow_to(bytes))
    }

    /// Converts the reply as [`convert_within`] does.
    ///
    /// # Errors
    /// The output does not fit.
    pub fn convert<T>(
        &self,
        input_bytes: usize,
        attempt: impl FnMut(usize) -> Option<T>,
    ) -> Result<T, Shortage> {
        self.with(|reservation| convert_within(input_bytes, move || reservation, attempt))
    }

    /// Returns the most recent rejection, if any.
    pub fn shortage(&self) -> Option<Shortage> {
        self.0.lock().shortage
    }

    /// Releases the memory. The node may keep the meter for as long as a local handler runs.
    pub fn release(&self) {
        self.0.lock().reservation.release();
    }

    fn with<T>(&self, grow: impl FnOnce(&mut Reservation) -> Result<T, Shortage>) -> Result<T, Shortage> {
        let mut state = self.0.lock();
        let grown = grow(&mut state.reservation);
        grown.inspect_err(|shortage| state.shortage = Some(*shortage))
    }
}

impl Meter for ReplyMeter {
    fn charge_reply(&self, bytes: usize) -> Result<(), Failure> {
        if bytes > UNMETERED_REPLY_BYTES_MAX {
            self.grow_to(bytes).map_err(Shortage::undeliverable)?;
        }
        Ok(())
    }
}
