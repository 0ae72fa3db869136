//! Records concurrent calls to lists, and checks them with the linearizability checker of `todc-utils`.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{Outcome, prelude::*};
use qmesh_durable_tests::services::ListClient;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use todc_utils::{Action, History, Specification, WGLChecker};
use tokio::{task::JoinSet, time::sleep};

const KEYS: [&str; 3] = ["a", "b", "c"];

/// The length and hash of a list.
type Digest = (usize, u64);

#[derive(Clone, Copy, Debug)]
enum Operation {
    /// The value, and the length after it.
    Append(u32, usize),
    Read(Digest),
}

struct ListModel;

/// A call with its logical times. It has no end if its outcome is unknown.
struct Recorded {
    start: u32,
    end: Option<u32>,
    operation: Operation,
}

#[derive(Default)]
struct Shared {
    clock: AtomicU32,
    has_ended: AtomicBool,
    calls: Mutex<BTreeMap<&'static str, Vec<Recorded>>>,
}

/// Callers that run until [`Self::check`].
#[derive(Default)]
pub(crate) struct Callers {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

fn push((length, hash): Digest, value: u32) -> Digest {
    let mut hasher = DefaultHasher::new();
    (hash, value).hash(&mut hasher);
    (length + 1, hasher.finish())
}

fn digest(values: &[u32]) -> Operation {
    Operation::Read(values.iter().copied().fold((0, 0), push))
}

impl Specification for ListModel {
    type State = Digest;
    type Operation = Operation;

    fn init() -> Digest {
        (0, 0)
    }

    fn apply(operation: &Operation, state: &Digest) -> (bool, Digest) {
        match *operation {
            Operation::Append(value, length) => (length == state.0 + 1, push(*state, value)),
            Operation::Read(seen) => (seen == *state, *state),
        }
    }
}

impl Callers {
    /// Adds a caller that reads and appends, with and without idempotency keys. `node` returns its node while
    /// it should call.
    pub(crate) fn add(&mut self, seed: u64, node: impl Fn() -> Option<Node> + Send + 'static) {
        let (shared, mut rng) = (Arc::clone(&self.shared), StdRng::seed_from_u64(seed));
        self.tasks.spawn(async move {
            while !shared.has_ended.load(SeqCst) {
                sleep(Duration::from_millis(rng.random_range(0..100))).await;
                let Some(node) = node() else { continue };
                let key = KEYS[rng.random_range(0..KEYS.len())];
                let (list, start) =
                    (node.client::<ListClient>().by_key(key), shared.clock.fetch_add(1, SeqCst));
                let (append, timeout) = (|length| Operation::Append(start, length), Duration::from_secs(5));
                let kind = rng.random_range(0..3);
                let result = match kind {
                    0 => list.read().timeout(timeout).await.map(|values| digest(&values)),
                    1 => list.append(start).timeout(timeout).await.map(append),
                    _ => list
                        .append(start)
                        .idempotency_key(start.to_string())
                        .timeout(timeout)
                        .await
                        .map(append),
                };
                let (end, operation) = match result {
                    Ok(operation) => (Some(shared.clock.fetch_add(1, SeqCst)), operation),
                    Err(failure) if kind > 0 && failure.outcome() == Outcome::Unknown => (None, append(0)),
                    // If such a call took effect after all, no order explains the later reads.
                    Err(_without_effect) => continue,
                };
                shared.calls.lock().entry(key).or_default().push(Recorded { start, end, operation });
            }
        });
    }

    /// Stops the callers. Returns the number of responses if the history of each list is linearizable.
    pub(crate) async fn check(self, node: &Node) -> Result<usize, String> {
        self.shared.has_ended.store(true, SeqCst);
        self.tasks.join_all().await;
        let (all, mut responses) = (std::mem::take(&mut *self.shared.calls.lock()), 0);
        for (key, mut calls) in all {
            let list = node.client::<ListClient>().by_key(key);
            let (last, start) = (list.read().timeout(Duration::from_secs(60)).await.unwrap(), u32::MAX - 2);
            responses += calls.iter().filter(|call| call.end.is_some()).count();
            calls.push(Recorded { start, end: Some(start + 1), operation: digest(&last) });
            if !is_linearizable(calls, &last) {
                return Err(format!("the history of {key} is not linearizable"));
            }
        }
        Ok(responses)
    }
}

/// A call with an unknown outcome counts only if its value is in the final list. It may take effect at any time.
fn is_linearizable(mut calls: Vec<Recorded>, last: &[u32]) -> bool {
    calls.retain_mut(|call| match (&mut call.operation, call.end) {
        (Operation::Append(value, length), None) => {
            last.iter().position(|it| it == value).map(|index| *length = index + 1).is_some()
        }
        _ => true,
    });
    let mut events = Vec::new();
    for (id, Recorded { start, end, operation }) in calls.into_iter().enumerate() {
        events.push((start, (id, Action::Call(operation))));
        events.push((end.unwrap_or(u32::MAX), (id, Action::Response(operation))));
    }
    events.sort_by_key(|(time, _)| *time);
    WGLChecker::<ListModel>::is_linearizable(History::from_actions(
        events.into_iter().map(|it| it.1).collect(),
    ))
}
