//! The service that the swarm calls. Each handler records in the ledger that it started.

use std::{collections::BTreeMap, time::Duration};

use futures_util::StreamExt as _;
use qmesh::{
    Context, Later, Pipe, Receiver, ReplyTo, RestartPolicy, Server, Timer,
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
    /// Runs at most once. Its reply follows a private message, a timer and a pipe.
    async fn defer(&mut self, cx: &Context, id: u64, millis: u64) -> Later<u64>;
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

#[derive(Debug)]
pub(super) struct Worker {
    /// Identifies the node in the test mesh. The handlers read from it whether a fault slows the node down.
    site: Site,
    ledger: Ledger,
    /// One call in this many panics.
    panics_every: u64,
    /// The calls that wait for their replies, by id.
    deferred: BTreeMap<u64, Deferred>,
}

/// A call that waits for its reply, and the handles of the turns that it has requested.
#[derive(Debug)]
struct Deferred {
    reply: ReplyTo<u64>,
    timers: [Timer; 2],
    pipe: Pipe,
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
    let (site, ledger) = (site.clone(), ledger.clone());
    let worker = move || Worker {
        site: site.clone(),
        ledger: ledger.clone(),
        panics_every,
        deferred: BTreeMap::new(),
    };
    let server = WorkServer::new(worker).queue(queue).restart(RestartPolicy::forever());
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
        self.maybe_panic(id);
        id
    }

    fn maybe_panic(&self, id: u64) {
        assert!(!(id + 1).is_multiple_of(self.panics_every), "{EXPECTED_PANIC}");
    }

    /// Takes the call that an own turn is for. Each `step` of it panics for other calls.
    fn resume(&mut self, id: u64, step: u64) -> Option<Deferred> {
        self.maybe_panic(id + step);
        let call = self.deferred.remove(&id);
        if call.is_none() {
            self.ledger.violate(format!("a turn for call {id} ran after its reply, or on another state"));
        }
        call
    }

    /// Sets two timers that are due together. The first cancels the second.
    fn set_timers(&mut self, cx: &Context, (id, delay): (u64, Duration)) {
        let Some(mut call) = self.resume(id, 0) else { return };
        let me = cx.myself(self);
        call.timers = [me.tell_after(delay, Self::start_pipe, id), me.tell_after(delay, Self::misfire, id)];
        self.deferred.insert(id, call);
    }

    fn start_pipe(&mut self, cx: &Context, id: u64) {
        let Some(mut call) = self.resume(id, 1) else { return };
        call.timers.iter_mut().for_each(Timer::cancel);
        let site = self.site.clone();
        let work = async move {
            site.be_slow().await;
            id
        };
        call.pipe = cx.myself(self).pipe(work, Self::send_reply);
        self.deferred.insert(id, call);
    }

    fn misfire(&mut self, _cx: &Context, id: u64) {
        self.ledger.violate(format!("a cancelled timer of call {id} has fired"));
    }

    fn send_reply(&mut self, _cx: &Context, id: u64) {
        // The caller may have left, which the ledger knows.
        let _is_sent = self.resume(id, 2).is_some_and(|call| call.reply.send(id).is_ok());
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

    async fn defer(&mut self, cx: &Context, id: u64, millis: u64) -> Later<u64> {
        self.ledger.began(id);
        let (reply, later) = qmesh::later();
        self.deferred.insert(id, Deferred { reply, timers: Default::default(), pipe: Pipe::default() });
        if let Err(failure) = cx.myself(self).tell(Self::set_timers, (id, Duration::from_millis(millis))) {
            self.ledger.violate(format!("call {id} could not send a message to its own state: {failure}"));
        }
        later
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
