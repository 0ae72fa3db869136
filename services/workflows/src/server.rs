//! Builds the server of a workflow.

use std::{
    any::TypeId,
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use qmesh::{
    Failure, Outcome, Reason, Server,
    durable::{Schedule, Store},
    outside::RateLimit,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    admin::{self, ATTRIBUTE_INDEX, STATUS_INDEX},
    client::Workflow,
    contract::{RunsContract, RunsServer},
    driver::Program,
    entity::{REMINDER, RunState, Shared},
    flow::{Flow, branches::Function},
    schedule::{self, Overlap, SCHEDULE_NAME_BYTES_MAX},
    settings::Settings,
    stop::Stop,
    sweep::QUEUED_INDEX,
    value,
    watchers::Watchers,
};

/// A run that waits or has ended leaves memory after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum retention, in which callers can still get a result, and repeat a start.
pub const RETENTION_MIN: Duration = Duration::from_mins(1);

/// A workflow's function and settings. [`durable`](Self::durable) turns it into a server.
#[must_use = "pass it a store with `durable`"]
pub struct WorkflowServer {
    pub(crate) name: Arc<str>,
    pub(crate) program: Program,
    pub(crate) settings: Settings,
}

impl<I: DeserializeOwned + Send + 'static, O: Serialize + DeserializeOwned + 'static> Workflow<I, O> {
    /// Implements the workflow with a function.
    pub fn server(
        self,
        function: impl AsyncFnOnce(&mut Flow, I) -> Result<O, Stop>
        + for<'f> Function<'f, I, O>
        + Clone
        + Sync
        + 'static,
    ) -> WorkflowServer {
        WorkflowServer {
            name: self.name().into(),
            program: Program::new(function),
            settings: Settings::default(),
        }
    }
}

impl WorkflowServer {
    /// Sets the [version](Flow::version) of new runs (default 1). Raise it when the function's operations change.
    ///
    /// An instance that meets a run with a higher version leaves all its runs to newer instances. If there is none, that
    /// run is blocked.
    pub const fn version(mut self, version: u32) -> Self {
        self.settings.version = version;
        self
    }

    /// Shares a value, such as an HTTP client, with all runs. They get it from [`Flow::dependency`].
    pub fn dependency<T: Send + Sync + 'static>(mut self, value: T) -> Self {
        self.settings.dependencies.insert(TypeId::of::<T>(), Arc::new(value));
        self
    }

    /// Sets how long a run stays after its end (default seven days). Its id can then start a new run.
    ///
    /// # Panics
    /// If it is less than a minute.
    pub fn retention(mut self, time: Duration) -> Self {
        assert!(time >= RETENTION_MIN, "keep runs for at least a minute, so that callers get their results");
        self.settings.retention = time;
        self
    }

    /// Limits the operations in a journal, and the size of their values (default 10,000 and 16 MiB). Each
    /// activation loads all of them. A run is blocked at the limit, and continues under a higher one.
    pub const fn journal_max(mut self, operations: usize, bytes: usize) -> Self {
        (self.settings.entries_max, self.settings.bytes_max) = (operations, bytes);
        self
    }

    /// Starts a run at each of these times, with the id `NAME/TIME` and the input that `input` returns for the time. If
    /// several times have passed during an outage, it starts one run.
    ///
    /// # Panics
    /// If the name is empty, has over 200 bytes or a control character, or belongs to another schedule.
    pub fn schedule<I: Serialize + DeserializeOwned>(
        mut self,
        name: &str,
        times: impl Schedule,
        overlap: Overlap,
        input: impl Fn(SystemTime) -> I + Send + Sync + 'static,
    ) -> Self {
        let is_valid =
            (1..=SCHEDULE_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        assert!(
            is_valid,
            "the name of a schedule has 1 to {SCHEDULE_NAME_BYTES_MAX} bytes of printable text"
        );
        let input = Box::new(move |time| value::to_json(&input(time)));
        let schedule = schedule::Schedule { times: Box::new(times), overlap, input };
        assert!(
            self.settings.schedules.insert(name.to_owned(), schedule).is_none(),
            "two schedules are named {name:?}"
        );
        self
    }

    /// Keeps the runs in a store, as [`Server::durable`] does. Leave the returned server's name, jobs and idle
    /// timeout as they are.
    #[must_use]
    pub fn durable(self, store: impl Store) -> Server<RunsContract, RunState> {
        self.furnish(RunsServer::per_key(|_| RunState::default()).durable(store))
    }

    fn furnish(self, mut server: Server<RunsContract, RunState>) -> Server<RunsContract, RunState> {
        let (Self { name, program, settings }, catalog) = (self, Arc::new(server.catalog()));
        let (settings, log) = (Arc::new(settings), RateLimit::new(4, Duration::from_secs(1)));
        let admin = admin::server(&name, Arc::clone(&catalog), Arc::clone(&settings));
        let (heads, runs) = (Arc::clone(&catalog), Arc::downgrade(&catalog));
        settings
            .permits
            .activate
            .get_or_init(|| Box::new(move |id| runs.upgrade().is_some_and(|it| it.wake(id))));
        let serving = settings.serving.clone();
        let watchers = Arc::new(Watchers::new(Box::new(move |id| {
            let (heads, is_served) = (Arc::clone(&heads), !serving.is_empty());
            Box::pin(async move {
                // A stream outlasts its service, whose closed store would look like an outage.
                if !is_served {
                    return Err(Failure::new(
                        Outcome::Unknown,
                        Reason::Moving,
                        "the instance has stopped; call again",
                    ));
                }
                Ok(heads.state(&id).await?.and_then(|state| state.run))
            })
        })));
        server
            .named(&*name)
            .dependency(Shared { program, settings, catalog, watchers, log })
            .idle_timeout(IDLE_TIMEOUT)
            .index_each(STATUS_INDEX, |state| state.run.as_ref().map(|head| head.info.status))
            .index_each(ATTRIBUTE_INDEX, |state| {
                let attributes = state.run.iter().flat_map(|head| &head.info.attributes);
                Vec::from_iter(attributes.map(|(name, value)| admin::attribute_value(name, value)))
            })
            .index_each(QUEUED_INDEX, |state| {
                state.run.as_ref().and_then(|head| head.is_queued.then_some(true))
            })
            .response_scope(|state| state.run.as_ref().map(|head| head.nonce.clone()))
            .started(RunState::load)
            .reminder(REMINDER, RunState::remind)
            .stopping(RunState::stop)
            .deleted_by(RunState::delete)
            .companion(admin.internal())
    }
}

impl fmt::Debug for WorkflowServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WorkflowServer").field(&self.name).finish()
    }
}
