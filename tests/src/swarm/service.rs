//! The service that the swarm calls. Each handler records in the ledger that it started.

use std::time::Duration;

use futures_util::StreamExt as _;
use qmesh::{
    Context, Receiver, RestartPolicy, Server,
    server::Decision,
    testing::{Ledger, Site},
};
use tokio::time::sleep;

use crate::EXPECTED_PANIC;

/// One method for each kind of call. `id` is the call's number in the ledger.
#[qmesh::service(name = "swarm.Work")]
pub trait Work {
    /// Overlaps with other calls, and may be retried.
    #[idempotent]
    async fn read(&self, id: u64, millis: u64) -> u64;
    /// Overlaps with other calls, and runs at most once.
    async fn share(&self, id: u64, millis: u64) -> u64;
    /// Runs exclusively, and at most once.
    async fn alone(&mut self, id: u64, millis: u64) -> u64;
    /// Runs exclusively, without a response.
    #[oneway]
    async fn note(&mut self, id: u64, millis: u64);
    /// Sends the numbers below `count`, in order.
    async fn fetch(&self, id: u64, count: u64) -> Receiver<u64>;
    /// Returns the number of items that arrived in order.
    async fn store(&self, id: u64, items: Receiver<u64>) -> u64;
    /// The `number`th call of a pinned client. It starts in order, overlaps with other calls, and runs at
    /// most once.
    async fn step(&self, id: u64, client: String, number: u64, millis: u64) -> u64;
    /// The `number`th call of a pinned client, as a one-way send.
    #[oneway]
    async fn mark(&mut self, id: u64, client: String, number: u64, millis: u64);
    /// Protected: only nodes with an even number may call it.
    async fn vault(&self, cx: &Context, id: u64) -> u64;
    /// Protected like `vault`, with a stream.
    async fn archive(&self, cx: &Context, id: u64, count: u64) -> Receiver<u64>;
}

#[derive(Clone, Debug)]
pub(super) struct Worker {
    /// Identifies the node in the test mesh. The handlers read from it whether a fault slows the node down.
    site: Site,
    ledger: Ledger,
    /// One call in this many panics.
    panics_every: u64,
}

/// Creates a server with queue capacity `queue`. Its handlers panic in the fraction `panics` of calls.
pub(super) fn server(
    site: &Site,
    ledger: &Ledger,
    queue: usize,
    panics: f64,
) -> Server<WorkContract, Worker> {
    let panics_every =
        if panics > 0.0 { Duration::from_secs_f64(panics.recip()).as_secs() } else { u64::MAX };
    let worker = Worker { site: site.clone(), ledger: ledger.clone(), panics_every };
    let server = WorkServer::new(move || worker.clone()).queue(queue).restart(RestartPolicy::forever());
    server.authorize(|caller, _service, method| {
        let is_allowed = !["vault", "archive"].contains(&method) || is_trusted(caller.name());
        if is_allowed { Decision::Allow } else { Decision::Deny }
    })
}

/// Whether the named node may call the protected methods, which is true for even-numbered nodes.
pub(super) fn is_trusted(node: &str) -> bool {
    node.bytes().last().is_some_and(|digit| digit.is_ascii_digit() && digit % 2 == 0)
}

impl Worker {
    /// Checks, from inside a protected handler, that the caller is authorized.
    fn check_authorized(&self, cx: &Context, id: u64) {
        let caller = cx.caller().name();
        if !is_trusted(caller) {
            self.ledger.violate(format!("call {id} was handled, though {caller} may not make it"));
        }
    }

    async fn work(&self, id: u64, millis: u64) -> u64 {
        self.ledger.began(id);
        // Sleeps only while a fault slows this node down.
        self.site.be_slow().await;
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
        id
    }

    /// Like [`work`](Self::work), but may panic. Only for calls that are not retried: a retry would
    /// panic again.
    async fn work_or_panic(&self, id: u64, millis: u64) -> u64 {
        self.work(id, millis).await;
        assert!(!(id + 1).is_multiple_of(self.panics_every), "{EXPECTED_PANIC}");
        id
    }
}

impl Work for Worker {
    async fn read(&self, id: u64, millis: u64) -> u64 {
        self.work(id, millis).await
    }

    async fn share(&self, id: u64, millis: u64) -> u64 {
        self.work_or_panic(id, millis).await
    }

    async fn alone(&mut self, id: u64, millis: u64) -> u64 {
        self.work_or_panic(id, millis).await
    }

    async fn note(&mut self, id: u64, millis: u64) {
        self.work_or_panic(id, millis).await;
    }

    async fn fetch(&self, id: u64, count: u64) -> Receiver<u64> {
        self.work(id, 0).await;
        Receiver::from_stream(futures_util::stream::iter(0..count).then(async |number| {
            sleep(Duration::from_millis(1)).await;
            Ok(number)
        }))
    }

    async fn step(&self, id: u64, client: String, number: u64, millis: u64) -> u64 {
        // `in_order` records a violation if the numbers from this client do not increase.
        self.ledger.in_order(&client, number);
        self.work_or_panic(id, millis).await
    }

    async fn mark(&mut self, id: u64, client: String, number: u64, millis: u64) {
        self.ledger.in_order(&client, number);
        self.work_or_panic(id, millis).await;
    }

    async fn vault(&self, cx: &Context, id: u64) -> u64 {
        self.check_authorized(cx, id);
        self.work(id, 0).await
    }

    async fn archive(&self, cx: &Context, id: u64, count: u64) -> Receiver<u64> {
        self.check_authorized(cx, id);
        self.fetch(id, count).await
    }

    async fn store(&self, id: u64, mut items: Receiver<u64>) -> u64 {
        self.work(id, 0).await;
        let mut expected = 0;
        loop {
            match items.recv().await {
                Ok(Some(item)) if item == expected => expected += 1,
                Ok(Some(item)) => self.ledger.violate(format!("call {id}: got item {item}, not {expected}")),
                Ok(None) => return expected,
                // The stream was aborted, so there is no count.
                Err(_) => return u64::MAX,
            }
        }
    }
}
