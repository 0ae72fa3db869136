//! The traits that a measured system implements, and `Entry`, which registers a system with the harness.

use std::{future::Future, net::SocketAddr};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::{
    args,
    certificates::Certificates,
    host::{self, Host},
    load::{Counter, Flow, ItemsRequest, Lifetimes},
    pair,
    scenarios::Scenario,
};

/// The server and the client of one system.
///
/// Both sides present certificates if the system supports that. All calls of a driver use one
/// connection to each server. A system implements the functions that its scenarios need. The other
/// functions return an error by default.
pub trait System: 'static {
    /// The name on the command line and in the tables.
    const NAME: &'static str;
    /// The tokio runtime that suits the system best. All its processes use it.
    const THREADS: Threads;
    /// The ids of the scenarios that the system supports.
    const SCENARIOS: &'static [&'static str];
    /// The ids of additional supported scenarios, for a system whose `SCENARIOS` is a shared list.
    const MORE_SCENARIOS: &'static [&'static str] = &[];
    /// The client of the system.
    type Client: Client;

    /// Runs the main future of a server or a driver. A system that creates its own runtime overrides this.
    ///
    /// # Errors
    /// Fails if the runtime does not start, or if `main` fails.
    fn block_on<T>(main: impl Future<Output = Result<T>>) -> Result<T> {
        let runtime = Self::THREADS.runtime()?;
        let outcome = runtime.block_on(main);
        // Do not wait for the thread that reads a server's input: it may still be blocked.
        runtime.shutdown_background();
        outcome
    }

    /// Listens on loopback, passes the port to [`Host::ready`], and serves until the future is dropped. The
    /// server echoes calls, passes one-way messages to a [`Host::counter`], and responds to an [`ItemsRequest`] with
    /// the requested items.
    fn serve(host: Host) -> impl Future<Output = Result<()>> + Send;

    /// Connects to the servers.
    fn connect(target: Target) -> impl Future<Output = Result<Self::Client>> + Send;

    /// Serves and connects within this process.
    fn connect_here(host: Host) -> impl Future<Output = Result<Self::Client>> + Send {
        async move {
            drop(host);
            Err(unsupported::<Self>())
        }
    }

    /// Starts a batch of service actors one by one, then stops all of them. Each actor holds a guard from
    /// `lifetimes`.
    fn start_and_stop(lifetimes: Lifetimes) -> impl Future<Output = Result<()>> + Send {
        async move {
            drop(lifetimes);
            Err(unsupported::<Self>())
        }
    }
}

/// A connection to each server. Clones share the connections.
pub trait Client: Clone + Send + 'static {
    /// The runtime for the tasks that use the client (default: the runtime of the system).
    fn task_runtime(&self) -> Handle {
        Handle::current()
    }

    /// Makes one call and returns its response.
    fn call(&mut self, payload: Bytes) -> impl Future<Output = Result<Bytes>> + Send {
        async move {
            drop(payload);
            Err(anyhow!("this system has no calls"))
        }
    }

    /// Sends every message of `flow` to the service with this index, in order and with the system's own
    /// backpressure. May return before all messages have arrived.
    fn send_all(&mut self, service: usize, flow: Flow) -> impl Future<Output = Result<()>> + Send {
        async move {
            drop(flow);
            Err(anyhow!("this system has no one-way messages to service {service}"))
        }
    }

    /// Requests the items that `items_request` describes and receives all of them, on a stream separate from the
    /// calls.
    fn receive_all(
        &mut self,
        items_request: ItemsRequest,
        counter: &mut Counter,
    ) -> impl Future<Output = Result<()>> + Send {
        async move {
            let _nothing_to_count = (items_request, counter);
            Err(anyhow!("this system has no streams of items"))
        }
    }

    /// Opens channels that stay idle for as long as the client lives. Returns their number.
    fn open_channels(&mut self) -> impl Future<Output = Result<usize>> + Send {
        async { Err(anyhow!("this system has no channels")) }
    }
}

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct Target {
    /// The address of each server.
    pub addresses: Vec<SocketAddr>,
    /// The certificates of both sides.
    pub certificates: Certificates,
    /// The scenario that the client is for.
    pub scenario: &'static Scenario,
    /// The index of this client in the process.
    pub index: usize,
}

/// The client type of a system that only serves.
#[derive(Clone, Copy, Debug)]
pub enum NoClient {}

/// The kind of tokio runtime.
#[derive(Clone, Copy, Debug)]
pub enum Threads {
    /// `current_thread`.
    One,
    /// The default, with a worker for each core.
    PerCore,
}

/// Describes one system in the list that a benchmark binary passes to `run`.
#[derive(Debug)]
pub struct Entry {
    pub(crate) name: &'static str,
    pub(crate) scenarios: [&'static [&'static str]; 2],
    pub(crate) program: Binary,
    /// A command that must be installed.
    pub(crate) needs: Option<&'static str>,
}

/// The binary that runs a system.
#[derive(Debug)]
pub(crate) enum Binary {
    /// This binary.
    Local(Local),
    /// The binary of another package of this workspace, built on demand.
    Package(&'static str),
}

/// The functions of a system in this binary.
#[derive(Debug)]
pub(crate) struct Local {
    serve: fn(&args::Serve) -> Result<()>,
    drive: fn(&args::Drive) -> Result<()>,
}

/// Finds a system by name. Fails unless it runs in this binary.
pub(crate) fn find_local(systems: &'static [Entry], name: &str) -> Result<&'static Local> {
    match &find(systems, name)?.program {
        Binary::Local(functions) => Ok(functions),
        Binary::Package(package) => Err(anyhow!("{name} is in the package {package}")),
    }
}

/// Finds a system by name.
pub(crate) fn find(systems: &'static [Entry], name: &str) -> Result<&'static Entry> {
    let names = || systems.iter().map(|system| system.name).collect::<Vec<_>>().join(", ");
    systems
        .iter()
        .find(|system| system.name == name)
        .ok_or_else(|| anyhow!("unknown system {name}; the systems are {}", names()))
}

fn unsupported<S: System + ?Sized>() -> anyhow::Error {
    anyhow!("{} does not support this", S::NAME)
}

// === impl Target ===

impl Target {
    /// The address of the only server, or of the first of several.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.addresses[0]
    }
}

// === impl NoClient ===

impl Client for NoClient {}

// === impl Entry ===

impl Entry {
    /// A system in this binary.
    #[must_use]
    pub const fn of<S: System>() -> Self {
        let program = Binary::Local(Local { serve: host::serve::<S>, drive: pair::drive::<S> });
        Self { name: S::NAME, scenarios: [S::SCENARIOS, S::MORE_SCENARIOS], program, needs: None }
    }

    /// A system in another package. The binary has the name of the package.
    #[must_use]
    pub const fn of_package(
        package: &'static str,
        name: &'static str,
        scenarios: &'static [&'static str],
    ) -> Self {
        Self { name, scenarios: [scenarios, &[]], program: Binary::Package(package), needs: None }
    }

    /// Skips the system by default if this command is not installed.
    #[must_use]
    pub const fn needing(self, command: &'static str) -> Self {
        Self { needs: Some(command), ..self }
    }
}

// === impl Local ===

impl Local {
    pub(crate) fn serve(&self, options: &args::Serve) -> Result<()> {
        (self.serve)(options)
    }

    pub(crate) fn drive(&self, options: &args::Drive) -> Result<()> {
        (self.drive)(options)
    }
}

// === impl Threads ===

impl Threads {
    /// A runtime of this kind.
    pub(crate) fn runtime(self) -> Result<Runtime> {
        let mut builder = match self {
            Self::One => Builder::new_current_thread(),
            Self::PerCore => Builder::new_multi_thread(),
        };
        Ok(builder.enable_all().build()?)
    }
}
