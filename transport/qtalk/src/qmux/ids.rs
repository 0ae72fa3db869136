//! Allocates local channel ids.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
};

/// The local id of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ChannelId(pub u32);

/// Allocates ids sequentially, wrapping around. A freed id is therefore quarantined: it is not reused until
/// 2^32 channels have been opened. This needs no list of freed ids.
#[derive(Debug, Default)]
pub(super) struct Ids {
    /// The number of ids allocated or skipped so far.
    allocated: u64,
}

pub(super) type IdMap<T> = HashMap<ChannelId, T, BuildHasherDefault<IdHasher>>;

/// A multiplicative hasher for ids. It is sufficient because the peer does not choose the ids.
#[derive(Debug, Default)]
pub(super) struct IdHasher(u64);

// === impl Ids ===

impl Ids {
    #[cfg(test)]
    pub(super) const fn wrapped_once() -> Self {
        Self { allocated: 1 << 32 }
    }

    pub(super) fn next(&mut self, is_in_use: impl Fn(ChannelId) -> bool) -> ChannelId {
        loop {
            #[expect(clippy::cast_possible_truncation, reason = "ids wrap around")]
            let id = ChannelId(self.allocated as u32);
            self.allocated += 1;
            if !is_in_use(id) {
                return id;
            }
        }
    }

    pub(super) fn was_allocated(&self, id: ChannelId) -> bool {
        u64::from(id.0) < self.allocated
    }
}

// === impl IdHasher ===

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32((*byte).into()));
    }

    fn write_u32(&mut self, number: u32) {
        let product = (self.0 ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = product ^ (product >> 32);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_wrap_around_and_skip_ids_that_are_in_use() {
        let mut ids = Ids { allocated: u32::MAX.into() };
        assert!(!ids.was_allocated(ChannelId(u32::MAX)));
        assert_eq!(ids.next(|id| id.0 < 2), ChannelId(u32::MAX));
        assert_eq!(ids.next(|id| id.0 < 2), ChannelId(2));
        assert!(ids.was_allocated(ChannelId(u32::MAX)) && ids.was_allocated(ChannelId(7)));
    }
}
