//! Waits for the end of a service, or of one instance.

use std::{
    fmt,
    future::{poll_fn, ready},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::{
    call::Cancel,
    client::Route,
    node::{NodeInner, Target, TargetLife, Watched, offers},
    report::{EndReason, Ended, Monitored},
};

/// Resolves once, when a service or an instance has ended:
/// [`ServiceClient::monitor`](crate::ServiceClient::monitor) makes it. Nothing is watched before it
/// is polled.
#[must_use = "a monitor does nothing until it is awaited"]
pub struct Monitor {
    /// Set when the end cannot be missed any more.
    watches: Arc<Cancel>,
    state: State,
}

enum State {
    Waiting(BoxFuture<'static, Ended>),
    /// The end came while [`Monitor::ready`] was awaited.
    Ended(Ended),
    Told,
}

impl Monitor {
    /// Monitors what a route leads to.
    pub(super) fn new(node: &Arc<NodeInner>, route: &Route) -> Self {
        let (service, selection) = (Arc::clone(&route.spec.service), &route.selection);
        let (snapshot, key) = (node.snapshot(), selection.key().map(|key| Arc::clone(key.text())));
        let watches = Arc::<Cancel>::default();
        let callback = route.spec.target.and_then(|target| target.callback);
        let watched = Watched {
            service: Arc::clone(&service),
            instance: None,
            key,
            callback,
            watches: Arc::clone(&watches),
        };
        if let Some(target) = route.spec.target {
            let waiting = Box::pin(target_end(Arc::clone(node), target, watched));
            return Self { watches, state: State::Waiting(waiting) };
        }
        let instance = match &watched.key {
            Some(key) => node.key_owners(&snapshot, &service).of(key).and_then(|owner| snapshot.node(owner)),
            None if selection.is_explicit() => snapshot
                .nodes()
                .find(|record| selection.admits(&record.name, record.id) && offers(record, &service)),
            None => None,
        };
        let is_missing = selection.is_explicit() && instance.is_none();
        let watched = Watched { instance: instance.cloned(), ..watched };
        let waiting: BoxFuture<'static, _> = if is_missing {
            let named = selection.node_name().map(str::to_owned);
            let what = Monitored { node: named, ..watched.shown() };
            Box::pin(ready(Ended::proven(what, EndReason::NotThere)))
        } else {
            node.control().monitor(Arc::clone(node), watched)
        };
        Self { watches, state: State::Waiting(waiting) }
    }

    /// Resolves when the service is being watched: from then on no end is missed, even if the
    /// monitor is not polled when it comes. Await it before you hand work to an instance whose end
    /// you have to know.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ready(&mut self) {
        poll_fn(|cx| {
            if let State::Waiting(waiting) = &mut self.state
                && !self.watches.is_cancelled()
            {
                match waiting.as_mut().poll(cx) {
                    Poll::Ready(ended) => self.state = State::Ended(ended),
                    Poll::Pending if !self.watches.is_cancelled() => return Poll::Pending,
                    Poll::Pending => {}
                }
            }
            Poll::Ready(())
        })
        .await;
    }
}

/// Waits for the end of what a reference means. Gossip has the time of a call to tell of its node.
async fn target_end(node: Arc<NodeInner>, target: Target, watched: Watched) -> Ended {
    let heard = timeout(node.config().call_timeout, async {
        loop {
            let mut changes = node.follow_changes();
            match target.life(&node, &node.snapshot()) {
                TargetLife::Unheard => changes.changed().await,
                known => return known,
            }
        }
    });
    match heard.await {
        Ok(TargetLife::Activations(record)) => {
            node.control().monitor(Arc::clone(&node), Watched { instance: Some(record), ..watched }).await
        }
        Ok(TargetLife::Over(EndReason::Silent)) => Ended::presumed(watched.shown(), EndReason::Silent),
        Ok(TargetLife::Over(why)) => Ended::proven(watched.shown(), why),
        Ok(TargetLife::Unheard) | Err(_) => Ended::presumed(watched.shown(), EndReason::NotThere),
    }
}

// === impl Monitor ===

impl Future for Monitor {
    type Output = Ended;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Ended> {
        let ended = match std::mem::replace(&mut self.state, State::Told) {
            State::Ended(ended) => ended,
            State::Waiting(mut waiting) => match waiting.as_mut().poll(cx) {
                Poll::Ready(ended) => ended,
                Poll::Pending => {
                    self.state = State::Waiting(waiting);
                    return Poll::Pending;
                }
            },
            State::Told => panic!("a monitor was polled after it had resolved"),
        };
        Poll::Ready(ended)
    }
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Monitor").field("watches", &self.watches.is_cancelled()).finish_non_exhaustive()
    }
}
