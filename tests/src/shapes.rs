//! A service with a method for each shape of call (unary, one-way, streaming). The calls last until their
//! callers end them, and a [`Witness`] records what the handlers observed.

use std::time::Duration;

use qmesh::{Context, Reason, Receiver, Sender, stream};
use tokio::{sync::watch, time::sleep};

/// One method for each shape of call.
#[qmesh::service(name = "tests.Shapes")]
pub trait Shapes {
    /// Never responds.
    async fn ask(&self) -> u64;
    /// Responds only once the call is cancelled.
    async fn alter(&mut self, cx: &Context, number: u64) -> u64;
    /// Takes 50 ms.
    #[oneway]
    async fn tell(&mut self, number: u64);
    /// Returns the sum of the numbers.
    async fn upload(&mut self, numbers: Receiver<u64>) -> u64;
    /// Returns an endless stream of numbers.
    async fn download(&self, cx: &Context) -> Receiver<u64>;
    /// Sends back each number that it receives.
    async fn both(&self, cx: &Context, numbers: Receiver<u64>) -> Receiver<u64>;
}

/// An event that a handler observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandlerEvent {
    /// A call started.
    Started,
    /// A one-way send with this number arrived.
    OneWay(u64),
    /// An item of the caller's stream arrived.
    Item,
    /// The caller's stream was aborted.
    UploadAborted(Reason),
    /// The caller's stream finished normally.
    UploadFinished,
    /// The caller stopped reading the service's stream.
    DownloadAbandoned(Reason),
    /// A `&self` handler was dropped.
    Dropped,
    /// A `&mut self` handler learned that its call was cancelled.
    Cancelled,
}

/// Records the events that the handlers of a service observed, in order.
#[derive(Clone, Debug, Default)]
pub struct Witness(watch::Sender<Vec<HandlerEvent>>);

/// A server whose handlers report to `witness`.
pub fn server(witness: Witness) -> qmesh::Server<ShapesContract, impl Shapes> {
    ShapesServer::new(move || ShapesService(witness.clone()))
}

struct ShapesService(Witness);

/// A guard that reports when a handler that never responds is dropped.
struct DropGuard(Witness);

impl Shapes for ShapesService {
    async fn ask(&self) -> u64 {
        self.0.record(HandlerEvent::Started);
        let _running = DropGuard(self.0.clone());
        std::future::pending().await
    }

    async fn alter(&mut self, cx: &Context, number: u64) -> u64 {
        self.0.record(HandlerEvent::Started);
        cx.cancelled().await;
        self.0.record(HandlerEvent::Cancelled);
        number
    }

    async fn tell(&mut self, number: u64) {
        self.0.record(HandlerEvent::OneWay(number));
        sleep(Duration::from_millis(50)).await;
    }

    async fn upload(&mut self, mut numbers: Receiver<u64>) -> u64 {
        self.0.record(HandlerEvent::Started);
        let mut sum = 0;
        while let Some(number) = self.0.next(&mut numbers).await {
            sum += number;
        }
        sum
    }

    async fn download(&self, cx: &Context) -> Receiver<u64> {
        self.0.record(HandlerEvent::Started);
        let (sender, receiver) = stream(4);
        let witness = self.0.clone();
        cx.spawn(async move {
            for number in 0..=u64::MAX {
                sleep(Duration::from_millis(1)).await;
                // Keep sending after a failure, which `witness` records.
                witness.send(&sender, number).await;
            }
        });
        receiver
    }

    async fn both(&self, cx: &Context, mut numbers: Receiver<u64>) -> Receiver<u64> {
        self.0.record(HandlerEvent::Started);
        let (sender, receiver) = stream(4);
        let witness = self.0.clone();
        cx.spawn(async move {
            while let Some(number) = witness.next(&mut numbers).await {
                // Keep reading even if the send fails: the caller's stream ends independently of the response
                // stream.
                witness.send(&sender, number).await;
            }
            // Always report `DownloadAbandoned`, even if the caller was still reading the responses when its
            // upload ended.
            sender.closed().await;
            witness.send(&sender, 0).await;
        });
        receiver
    }
}

impl Witness {
    /// Returns all events so far.
    #[must_use]
    pub fn events(&self) -> Vec<HandlerEvent> {
        self.0.borrow().clone()
    }

    /// Waits until `holds` is true for the recorded events.
    pub async fn until(&self, holds: impl Fn(&[HandlerEvent]) -> bool) {
        // Ignore the result: this cannot fail, because `self` holds the sender.
        drop(self.0.subscribe().wait_for(|events| holds(events)).await);
    }

    fn record(&self, event: HandlerEvent) {
        self.0.send_modify(|events| events.push(event));
    }

    /// Receives the next item of the caller's stream, and records it or how the stream ended.
    async fn next(&self, numbers: &mut Receiver<u64>) -> Option<u64> {
        let next = numbers.recv().await;
        self.record(match &next {
            Ok(Some(_)) => HandlerEvent::Item,
            Ok(None) => HandlerEvent::UploadFinished,
            Err(failure) => HandlerEvent::UploadAborted(failure.reason()),
        });
        next.unwrap_or_default()
    }

    /// Sends an item, and records a failure. Returns whether the caller is still reading.
    async fn send(&self, to: &Sender<u64>, number: u64) -> bool {
        let sent = to.send(number).await;
        if let Err(failure) = &sent {
            self.record(HandlerEvent::DownloadAbandoned(failure.reason()));
        }
        sent.is_ok()
    }
}

// === impl DropGuard ===

impl Drop for DropGuard {
    fn drop(&mut self) {
        self.0.record(HandlerEvent::Dropped);
    }
}
