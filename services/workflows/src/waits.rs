//! The operations that wait for a time or a message. They resume one by one, in the order in which they became
//! ready, so that an outage does not change the winner of a race. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    task::Waker,
};

use serde_json::Value;

use crate::{inbox::Source, value::Fits};

/// The messages that an operation accepts.
#[derive(Clone)]
pub(crate) struct Expected {
    pub(crate) source: Source,
    pub(crate) fits: Fits,
}

struct Wait {
    ready_at: Option<u64>,
    source: Option<Source>,
    waker: Waker,
}

/// All collections hold the numbers of journal entries.
#[derive(Default)]
pub(crate) struct Waits {
    all: BTreeMap<usize, Wait>,
    by_time: BTreeSet<(u64, usize)>,
    by_source: BTreeMap<(Source, usize), Fits>,
    /// The operation that may resume.
    chosen: Option<usize>,
}

impl Waits {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn next_at(&self) -> Option<u64> {
        self.by_time.first().map(|(at, _)| *at)
    }

    pub(crate) fn insert(
        &mut self,
        number: usize,
        ready_at: Option<u64>,
        expected: Option<&Expected>,
        waker: &Waker,
    ) {
        self.by_time.extend(ready_at.map(|at| (at, number)));
        self.by_source.extend(expected.map(|it| ((it.source.clone(), number), it.fits.clone())));
        let source = expected.map(|it| it.source.clone());
        self.all.insert(number, Wait { ready_at, source, waker: waker.clone() });
    }

    /// Returns whether the operation may resume.
    pub(crate) fn remove(&mut self, number: usize) -> bool {
        if let Some(Wait { ready_at, source, .. }) = self.all.remove(&number) {
            ready_at.map(|at| self.by_time.remove(&(at, number)));
            source.map(|source| self.by_source.remove(&(source, number)));
        }
        self.chosen.take_if(|chosen| *chosen == number).is_some()
    }

    /// Lets the earliest operation resume, if it is ready.
    pub(crate) fn choose(&mut self, now: u64) {
        self.chosen = self.by_time.first().filter(|(at, _)| *at <= now).map(|(_, number)| *number);
        self.chosen.inspect(|number| self.wake(*number));
    }

    pub(crate) fn wake(&self, number: usize) {
        self.all.get(&number).inspect(|wait| wait.waker.wake_by_ref());
    }

    pub(crate) fn wake_for(&self, source: &Source) {
        self.expecting(source).for_each(|(number, _)| self.wake(number));
    }

    /// Fails if operations wait for this source, and none accepts the value.
    pub(crate) fn check(&self, source: &Source, value: &Value) -> Result<(), String> {
        let mut result = Ok(());
        for (_, fits) in self.expecting(source) {
            result = fits.check(value);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    pub(crate) fn expecting(&self, source: &Source) -> impl Iterator<Item = (usize, &Fits)> {
        let range = (source.clone(), 0)..=(source.clone(), usize::MAX);
        self.by_source.range(range).map(|((_, number), fits)| (*number, fits))
    }
}
