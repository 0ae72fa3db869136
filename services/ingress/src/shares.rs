//! Fair sharing of a limited resource, so that one caller cannot exhaust it.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use qmesh::limit::Limiter;

/// A pool of `TOTAL` units. A holder cannot acquire units if it would then hold more units than are left
/// free. So the first holder can get half of the pool, the next a quarter, and so on.
#[derive(Debug, Default)]
pub struct Shares<const TOTAL: usize = 0>(Arc<Mutex<Usage>>, Option<Limiter>);

/// Units held by one holder. Dropping it frees them.
#[derive(Debug)]
pub struct Share {
    usage: Arc<Mutex<Usage>>,
    holder: String,
    units: usize,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_holder: BTreeMap<String, usize>,
}

impl Shares {
    /// Creates a pool whose size is a named limit, to which it reports its refusals.
    #[must_use]
    pub fn of(limiter: Limiter) -> Self {
        Self(Arc::default(), Some(limiter))
    }
}

impl<const TOTAL: usize> Shares<TOTAL> {
    /// Acquires units, unless that would exceed the holder's fair share.
    #[must_use]
    pub fn take(&self, holder: &str, units: usize) -> Option<Share> {
        let mut usage = self.0.lock();
        let held = usage.by_holder.get(holder).copied().unwrap_or(0) + units;
        // A limit of 1 still admits one holder.
        let total = self.1.as_ref().map_or(TOTAL, |limiter| limiter.max().max(2));
        if held + usage.total + units > total {
            if let Some(limiter) = &self.1 {
                limiter.report();
            }
            return None;
        }
        usage.total += units;
        usage.by_holder.insert(holder.to_owned(), held);
        Some(Share { usage: Arc::clone(&self.0), holder: holder.to_owned(), units })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.total -= self.units;
        match usage.by_holder.get_mut(&self.holder) {
            Some(held) if *held > self.units => *held -= self.units,
            _ => drop(usage.by_holder.remove(&self.holder)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_holder_gets_half_of_what_the_others_leave_and_frees_it() {
        let shares = Shares::<16>::default();
        let take_all = |holder| std::iter::from_fn(|| shares.take(holder, 1)).collect::<Vec<_>>();
        let held = ["ada", "bob", "eve"].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [8, 4, 2]);
        drop(held);
        assert!(shares.0.lock().by_holder.is_empty());
        assert!(shares.take("ada", 9).is_none() && shares.take("ada", 8).is_some());
    }
}
