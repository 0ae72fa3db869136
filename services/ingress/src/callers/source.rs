//! Keeps a set of tokens or keys up to date with its origin.
//!
//! One task loads the origin periodically, and early if a token names an unknown key. Requests never load
//! anything themselves, so clients can neither raise the rate of loads nor cancel one. A failed load changes
//! nothing.

use std::{
    io,
    panic::RefUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use qmesh::{
    Caller, NodeRef,
    metrics::{Metric, MetricKind, Reading},
};
use tokio::{
    sync::{Mutex, Notify, Semaphore, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    error::CallersError,
    fetch::Remote,
    origin::{Origin, TextFile},
    validity::{CredentialSet, Fingerprint, fingerprint},
};

/// Maximum tokens with unknown keys that wait for the next load. Further ones are rejected as unavailable.
const WAITING_MAX: usize = 256;
/// Maximum time that a token with an unknown key waits for the next load.
const WAIT_TIME_MAX: Duration = Duration::from_secs(8);

/// A parsed token file or key set.
pub(super) trait Content: Default + Send + Sync + 'static {
    /// The name of the entries, for logs and metrics.
    const KIND: &str;
    /// The error for a set that has no entry at startup.
    const EMPTY: &str;

    /// Parses a text, which may have no entries. `is_public` is whether anyone can read the text.
    fn parse(text: &str, is_public: bool) -> Result<Self, CallersError>;

    fn len(&self) -> usize;

    /// The reasons why entries were left out.
    fn skipped(&self) -> &[String] {
        &[]
    }

    /// See [`CredentialSet::admits`].
    fn admits(&self, fingerprint: &Fingerprint, caller: &Caller) -> bool;
}

/// The current tokens or keys.
pub(super) struct Source<T> {
    /// `None` if the content never changes.
    origin: Option<Origin>,
    state: watch::Sender<State<T>>,
    /// The number of loads that have started.
    started: AtomicU64,
    /// Requests an early load.
    wanted: Notify,
    waiting: Semaphore,
    /// Held by the task that loads. The tasks of other listeners queue here, to take over when it stops.
    loader: Mutex<()>,
}

struct State<T> {
    content: Arc<T>,
    /// The digest of the text that `content` was parsed from. `None` until the first text arrives.
    digest: Option<Fingerprint>,
    /// The number of the last finished load.
    finished: u64,
    /// The error of that load.
    error: Option<String>,
}

/// The content could not be brought up to date in time.
pub(super) struct Stale;

impl<T: Content> Source<T> {
    /// Creates a source that never changes.
    pub(super) fn fixed(text: &str) -> Result<Self, CallersError> {
        Self::initial(text, None)
    }

    /// Reads a file. Only a regular file is followed, because a pipe can be read only once.
    pub(super) fn file(file: TextFile) -> Result<Self, CallersError> {
        let path = file.path.clone();
        let text = file.read().map_err(|error| CallersError(error.to_string()));
        text.and_then(|text| Self::initial(&text, path.is_file().then_some(Origin::File(file))))
            .map_err(|why| CallersError(format!("{}: {why}", path.display())))
    }

    /// Creates a source that is empty until [`follow`](Self::follow) has fetched it.
    pub(super) fn remote(remote: Remote) -> Self {
        Self::new(T::default(), None, Some(Origin::Remote(Box::new(remote))))
    }

    fn initial(text: &str, origin: Option<Origin>) -> Result<Self, CallersError> {
        let content = T::parse(text, false)?;
        if content.len() == 0 {
            let first_reason = content.skipped().first().map(|why| format!(": {why}")).unwrap_or_default();
            return Err(CallersError(format!("{}{first_reason}", T::EMPTY)));
        }
        warn_of_skipped(&content);
        Ok(Self::new(content, Some(fingerprint(text.as_bytes())), origin))
    }

    fn new(content: T, digest: Option<Fingerprint>, origin: Option<Origin>) -> Self {
        Self {
            origin,
            state: watch::Sender::new(State { content: Arc::new(content), digest, finished: 0, error: None }),
            started: AtomicU64::new(0),
            wanted: Notify::new(),
            waiting: Semaphore::new(WAITING_MAX),
            loader: Mutex::new(()),
        }
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.state.borrow().content)
    }

    /// Requests a load, and retries `find` whenever one finishes. Returns `None` if it still finds nothing
    /// after a load that started after this call. Cancel safe.
    pub(super) async fn find_after_load<R>(
        &self,
        find: impl Fn(&T) -> Option<R>,
    ) -> Result<Option<R>, Stale> {
        let Some(origin) = &self.origin else { return Ok(None) };
        let _waiting = self.waiting.try_acquire().map_err(|_full| Stale)?;
        let (mut states, started) = (self.state.subscribe(), self.started.load(SeqCst));
        let deadline = Instant::now() + WAIT_TIME_MAX;
        self.wanted.notify_one();
        loop {
            let (content, is_new, has_failed) = {
                let state = states.borrow_and_update();
                (Arc::clone(&state.content), state.finished > started, state.error.is_some())
            };
            match find(&content) {
                None if !is_new => {}
                None if has_failed && origin.is_public() => return Err(Stale),
                found => return Ok(found),
            }
            if timeout_at(deadline, states.changed()).await.is_err() {
                return Err(Stale);
            }
        }
    }

    /// Loads the origin for as long as the future is polled. Returns immediately if there is no origin.
    pub(super) async fn follow(self: Arc<Self>, node: NodeRef) {
        let Some(origin) = &self.origin else { return };
        let _loader = self.loader.lock().await;
        let _observed = self.observe(&node);
        let (what, state) = (format!("the {} from {origin}", T::KIND), self.state.subscribe());
        let _check = node.diagnostics().check_reloads(what, move || state.borrow().error.clone());
        let group = node.task_group(&format!("callers/{}", T::KIND.replace(' ', "-")));
        group.supervise(|| self.keep_loading(&node, origin)).await;
    }

    async fn keep_loading(&self, node: &NodeRef, origin: &Origin) {
        let stored = node.folder().and_then(|directory| origin.stored_copy(directory));
        // Restore first, so that no token waits for an issuer that hangs.
        if let Some(stored) = stored.as_ref().filter(|_| self.state.borrow().digest.is_none()) {
            self.restore(stored).await;
        }
        let mut clock = node.watch_clock();
        loop {
            let number = self.started.fetch_add(1, SeqCst) + 1;
            let error = Box::pin(self.load(origin, stored.as_ref())).await.err().map(|why| why.to_string());
            let interval = origin.interval(error.is_some());
            self.finish(origin, number, error);
            sleep(origin.gap()).await;
            tokio::select! {
                biased;
                () = self.wanted.notified() => {}
                () = sleep(interval.saturating_sub(origin.gap())) => {}
                // A key may have been withdrawn during a suspend.
                () = clock.stepped() => {}
            }
        }
    }

    async fn load(&self, origin: &Origin, stored: Option<&TextFile>) -> io::Result<()> {
        let is_known = |text: &str| self.state.borrow().digest == Some(fingerprint(text.as_bytes()));
        let text = origin.load(is_known).await?;
        if is_known(&text) {
            return Ok(());
        }
        let count = self.apply(&text, origin.is_public())?;
        if count == 0 {
            tracing::warn!(target: "qmesh::callers", %origin, "there are no {} now", T::KIND);
        } else {
            tracing::info!(target: "qmesh::callers", %origin, count, "loaded the {}", T::KIND);
        }
        if let Some(stored) = stored
            && let Err(error) = stored.write(text).await
        {
            let path = stored.path.display();
            tracing::warn!(target: "qmesh::callers", %path, %error, "the key set cannot be stored");
        }
        Ok(())
    }

    /// Applies the text that an earlier process fetched.
    async fn restore(&self, stored: &TextFile) {
        let restored = stored.read_in_background().await.and_then(|text| self.apply(&text, true));
        let path = stored.path.display();
        match restored {
            Ok(count) => tracing::info!(target: "qmesh::callers", %path, count, "using the stored key set"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(target: "qmesh::callers", %path, %error, "the stored key set is unusable")
            }
        }
    }

    /// Replaces the content, and returns its number of entries. A text with only unusable entries is
    /// invalid, whereas one without entries withdraws them all.
    fn apply(&self, text: &str, is_public: bool) -> io::Result<usize> {
        let content = T::parse(text, is_public).map_err(io::Error::other)?;
        if let (0, [why, ..]) = (content.len(), content.skipped()) {
            return Err(io::Error::other(format!("{}: {why}", T::EMPTY)));
        }
        warn_of_skipped(&content);
        let (count, digest) = (content.len(), Some(fingerprint(text.as_bytes())));
        self.state.send_modify(|state| (state.content, state.digest) = (Arc::new(content), digest));
        Ok(count)
    }

    /// Publishes the result of a load, and logs it if it differs from the previous result.
    fn finish(&self, origin: &Origin, number: u64, error: Option<String>) {
        let (kind, kept, is_news) = (T::KIND, self.current().len(), self.state.borrow().error != error);
        match &error {
            _ if !is_news => {}
            Some(error) => {
                tracing::warn!(target: "qmesh::callers", %origin, kept, "cannot load the {kind}: {error}")
            }
            None => tracing::info!(target: "qmesh::callers", %origin, "the {kind} can be loaded again"),
        }
        self.state.send_modify(|state| (state.finished, state.error) = (number, error));
    }

    /// Exports the metric for as long as the returned value lives.
    fn observe(&self, node: &NodeRef) -> Arc<watch::Receiver<State<T>>> {
        let observed = Arc::new(self.state.subscribe());
        let state = Arc::downgrade(&observed);
        let metric = Metric {
            name: "qmesh.callers.stale",
            unit: "{source}",
            kind: MetricKind::Gauge,
            description: "Token files and key sets whose last load failed.",
        };
        node.observe(&metric, move || {
            let has_failed = state.upgrade().map(|state| state.borrow().error.is_some());
            Vec::from_iter(has_failed.map(|failed| Reading::labelled(failed.into(), "qmesh.source", T::KIND)))
        });
        observed
    }
}

fn warn_of_skipped(content: &impl Content) {
    if let [first, ..] = content.skipped() {
        let count = content.skipped().len();
        tracing::warn!(target: "qmesh::callers", count, "the key set has unusable keys: {first}");
    }
}

impl<T: Content> CredentialSet for Source<T> {
    fn admits(&self, fingerprint: &Fingerprint, caller: &Caller) -> bool {
        self.state.borrow().content.admits(fingerprint, caller)
    }
}

/// The content is replaced as a whole, so a panic cannot leave it half changed.
impl<T> RefUnwindSafe for Source<T> {}
