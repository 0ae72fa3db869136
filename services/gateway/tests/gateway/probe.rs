//! A service whose calls finish under the test's control.

use std::{future::pending, sync::Arc};

use qmesh::{NodeBuilder, Reason, prelude::*};
use tokio::sync::Semaphore;

use crate::fixture::STEP_TIMEOUT;

#[qmesh::service(name = "tests.Probe")]
pub(crate) trait Probe {
    /// Answers when the test lets it.
    async fn wait(&self) -> bool;
    /// As `wait`, with arguments.
    async fn keep(&self, text: String) -> bool;
    async fn panic(&self);
    /// The metadata as `key=value`, and the id of the trace.
    async fn seen(&self, cx: &Context) -> Vec<String>;
    /// A stream that fails as if its source were a call that was not sent.
    async fn relay(&self) -> Receiver<u32>;
    /// An endless stream of items of this length. With `None`, no item arrives.
    async fn endless(&self, length: Option<u32>) -> Receiver<String>;
}

/// State shared between a test and the service.
#[derive(Clone)]
pub(crate) struct Signals {
    /// Gains a permit when a call of `wait` begins.
    begun: Arc<Semaphore>,
    /// Each permit lets one call of `wait` return.
    allowed: Arc<Semaphore>,
    /// Gains a permit when a call of `wait` or a stream of `endless` is dropped.
    dropped: Arc<Semaphore>,
}

struct OnDrop(Arc<Semaphore>);

impl Signals {
    pub(crate) fn new() -> Self {
        let signal = || Arc::new(Semaphore::new(0));
        Self { begun: signal(), allowed: signal(), dropped: signal() }
    }

    pub(crate) fn serve(&self) -> impl FnOnce(NodeBuilder) -> NodeBuilder + use<> {
        let signals = self.clone();
        |node| node.serve(ProbeServer::new(move || signals.clone()))
    }

    /// Resolves when a call of `wait` has begun.
    pub(crate) async fn begun(&self) {
        tokio::time::timeout(STEP_TIMEOUT, self.begun.acquire()).await.unwrap().unwrap().forget();
    }

    /// Lets one call of `wait` return.
    pub(crate) fn allow(&self) {
        self.allowed.add_permits(1);
    }

    /// Resolves when a call of `wait` or a stream of `endless` is dropped.
    pub(crate) async fn dropped(&self) {
        tokio::time::timeout(STEP_TIMEOUT, self.dropped.acquire()).await.unwrap().unwrap().forget();
    }
}

impl Probe for Signals {
    async fn wait(&self) -> bool {
        let _signal = OnDrop(Arc::clone(&self.dropped));
        self.begun.add_permits(1);
        self.allowed.acquire().await.unwrap().forget();
        true
    }

    async fn keep(&self, text: String) -> bool {
        self.wait().await && !text.is_empty()
    }

    async fn panic(&self) {
        panic!("the password is hunter2");
    }

    async fn seen(&self, cx: &Context) -> Vec<String> {
        for (key, value) in [("served-by", "probe"), ("content-type", "text/html"), ("set-cookie", "a=b")] {
            cx.add_header(key, value).unwrap();
        }
        cx.add_trailer("cost", "3").unwrap();
        cx.metadata().iter().map(|(key, value)| format!("{key}={value}")).chain(cx.trace_id()).collect()
    }

    async fn relay(&self) -> Receiver<u32> {
        let failure = Failure::new(Outcome::NotSent, Reason::NoEndpoint, "no node serves the source");
        Receiver::from_stream(futures_util::stream::iter([Ok(1), Err(failure)]))
    }

    async fn endless(&self, length: Option<u32>) -> Receiver<String> {
        Receiver::from_stream(futures_util::stream::unfold(
            OnDrop(Arc::clone(&self.dropped)),
            move |signal| async move {
                let Some(length) = length else { return pending().await };
                Some((Ok("x".repeat(length as usize)), signal))
            },
        ))
    }
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        self.0.add_permits(1);
    }
}
