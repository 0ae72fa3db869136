//! The callers. Each makes calls in a loop from one node, until the end of the scenario.

use std::time::Duration;

use futures_util::future::join;
use qmesh::{
    Failure, Outcome, Reason, stream,
    testing::{CallKind, Ledger, Mesh},
};
use rand::{
    RngExt, SeedableRng,
    distr::{Distribution as _, weighted::WeightedIndex},
    rngs::StdRng,
};
use tokio::time::{sleep, timeout};

use super::{
    pinned::Pinned,
    scenario::Scenario,
    service::{self, WorkClient},
};

/// Calls until the end of the scenario. It pauses while its node is down.
pub(super) async fn run(mesh: &Mesh, scenario: &Scenario, number: usize) {
    let mut rng = StdRng::seed_from_u64(scenario.seed ^ (number as u64 + 1) << 40);
    let node_index = rng.random_range(0..scenario.nodes);
    let kinds = WeightedIndex::new(scenario.weights).expect("one of the weights is above 0");
    let start = tokio::time::Instant::now();
    let mut pinned = Pinned::new(number);
    while start.elapsed() < scenario.duration {
        sleep(scenario.call_delay_max.mul_f64(rng.random())).await;
        let Some(node) = mesh.running(node_index) else { continue };
        let is_trusted = service::is_trusted(node.name());
        let work = Caller { ledger: mesh.ledger(), client: node.client(), is_trusted };
        drop(node);
        let limit = Duration::from_millis(rng.random_range(20..5_000));
        let millis = rng.random_range(0..scenario.work_ms);
        let kind = kinds.sample(&mut rng);
        let abandoned = rng.random_bool(scenario.abandoned);
        let abandon_after = Duration::from_millis(rng.random_range(0..100));
        let call = work.call_once(kind, (limit, millis), (&mut pinned, &mut rng));
        if abandoned {
            // The caller abandons the call, so the response does not matter.
            drop(timeout(abandon_after, call).await);
        } else {
            call.await;
        }
    }
}

/// A client with the ledger of its calls.
struct Caller<'a> {
    ledger: &'a Ledger,
    client: WorkClient,
    /// Whether the caller's node may call the protected methods, which only some nodes are authorized to
    /// call.
    is_trusted: bool,
}

impl Caller<'_> {
    /// Makes one call. `kind` is an index into `Scenario::weights`, `limit` is the timeout, and `millis` is
    /// the duration of the handler or, for a stream, the number of items.
    async fn call_once(
        &self,
        kind: usize,
        (limit, millis): (Duration, u64),
        (pinned, rng): (&mut Pinned, &mut StdRng),
    ) {
        let Self { ledger, client, .. } = self;
        let result = match kind {
            0 => ledger.call(CallKind::Idempotent, limit, |id| client.read(id, millis).timeout(limit)).await,
            1 => ledger.call(CallKind::Once, limit, |id| client.share(id, millis).timeout(limit)).await,
            2 => ledger.call(CallKind::Once, limit, |id| client.alone(id, millis).timeout(limit)).await,
            3 => {
                let sent =
                    ledger.call(CallKind::OneWay, limit, |id| client.note(id, millis).timeout(limit)).await;
                return drop(sent);
            }
            4 => return fetch(ledger, client, limit, millis).await,
            5 => return store(ledger, client, limit, millis).await,
            6 => return pinned.call_concurrently(ledger, client, rng, (limit, millis)).await,
            7 => return defer(ledger, client, limit, millis).await,
            _ => return self.call_protected(limit, rng.random_bool(0.5)).await,
        };
        // The ledger has recorded the outcome.
        drop(result);
    }

    /// Calls a protected method. An unauthorized node must learn that the call was not executed; an
    /// authorized node must never be denied.
    async fn call_protected(&self, limit: Duration, streams: bool) {
        let Self { ledger, client, is_trusted } = self;
        let failed = if streams {
            let opened = ledger.call(CallKind::Once, limit, |id| client.archive(id, 3).timeout(limit)).await;
            opened.err()
        } else {
            ledger.call(CallKind::Once, limit, |id| client.vault(id).timeout(limit)).await.err()
        };
        let refused = failed.as_ref().is_some_and(|failure| failure.reason() == Reason::Refused);
        match &failed {
            None if !is_trusted => {
                ledger.violate("a protected method accepted a call from an unauthorized node")
            }
            Some(failure) if refused && (*is_trusted || failure.outcome() != Outcome::NotExecuted) => {
                ledger.violate(format!(
                    "a protected method refused a caller (authorized: {is_trusted}): {failure}"
                ));
            }
            _ => {}
        }
    }
}

/// Checks that a deferred reply answers its own call, and is lost only with its state.
async fn defer(ledger: &Ledger, client: &WorkClient, limit: Duration, millis: u64) {
    let call = async |id| client.defer(id, millis).timeout(limit).await.map(|answer| (id, answer));
    match ledger.call(CallKind::Once, limit, call).await {
        Ok((id, answer)) if answer != id => {
            ledger.violate(format!("call {id} got the reply of call {answer}"))
        }
        Err(failure) if failure.reason() == Reason::BadReply => {
            ledger.violate(format!("a deferred reply was forgotten: {failure}"));
        }
        _ => {}
    }
}

/// Checks that a download that finishes normally has all items.
async fn fetch(ledger: &Ledger, client: &WorkClient, limit: Duration, count: u64) {
    let opened = ledger.call(CallKind::Once, limit, |id| client.fetch(id, count).timeout(limit)).await;
    let Ok(items) = opened else { return };
    // An aborted stream ends with a failure, so its items prove nothing.
    if let Ok(Ok(items)) = timeout(Duration::from_secs(60), items.collect()).await
        && !items.iter().copied().eq(0..count)
    {
        ledger.violate(format!("a stream of {count} finished normally after {} items", items.len()));
    }
}

/// Checks that an upload that finishes normally delivers all items.
async fn store(ledger: &Ledger, client: &WorkClient, limit: Duration, count: u64) {
    let (sender, receiver) = stream(4);
    let sending = async {
        for number in 0..count {
            sender.send(number).await?;
        }
        sender.finish();
        Ok::<_, Failure>(())
    };
    let storing = async {
        // The timeout of a call with an upload starts only when the upload finishes, so the ledger allows
        // more time. The ticket is the handle for recording the call's result in the ledger.
        let ticket = ledger.start(CallKind::Once, Duration::from_secs(60));
        let result = client.store(ticket.id(), receiver).timeout(limit).await;
        ticket.end(result.as_ref().map(drop));
        result
    };
    if let (Ok(()), Ok(stored)) = join(sending, storing).await
        && stored != count
        && stored != u64::MAX
    {
        ledger.violate(format!("{count} items were sent, and {stored} arrived before the stream finished"));
    }
}
