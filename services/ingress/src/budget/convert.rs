//! Reserves the output of a conversion, whose size is unknown until it has run.

use std::borrow::BorrowMut;

use super::{account::Reservation, shortage::Shortage};

/// The output that a conversion may produce without a reservation, if its input has at most a quarter of this
/// size. Each thread runs one conversion at a time.
const UNCHARGED_OUTPUT_BYTES: usize = 256 << 10;

/// Runs a conversion whose output never exceeds the memory that is reserved for it. `attempt` gets a limit,
/// and returns `None` if its output would be larger. It is then repeated with a larger reservation. For small
/// values, `reservation` is never called.
///
/// # Errors
/// The output does not fit.
pub fn convert_within<T, R: BorrowMut<Reservation>>(
    input_bytes: usize,
    reservation: impl FnOnce() -> R,
    mut attempt: impl FnMut(usize) -> Option<T>,
) -> Result<T, Shortage> {
    // A conversion starts by allocating the size of its input.
    let mut needed = input_bytes;
    if input_bytes <= UNCHARGED_OUTPUT_BYTES / 4 {
        if let Some(output) = attempt(UNCHARGED_OUTPUT_BYTES) {
            return Ok(output);
        }
        needed = UNCHARGED_OUTPUT_BYTES;
    }
    let mut owner = reservation();
    let reservation: &mut Reservation = owner.borrow_mut();
    // Take more than is needed if it is free, so that most values need one attempt.
    let mut wanted = needed.saturating_mul(2);
    loop {
        reservation.grow_to(needed)?;
        let limit = reservation.grow_towards(wanted);
        if let Some(output) = attempt(limit) {
            return Ok(output);
        }
        // If this attempt had all free memory, another one is worthwhile only if much has been released
        // since.
        needed = limit.saturating_add(if limit < wanted { limit / 4 } else { 1 });
        wanted = limit.saturating_mul(3);
    }
}
