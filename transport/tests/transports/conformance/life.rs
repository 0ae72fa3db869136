//! Endpoints on real sockets, each in its own runtime, so that they can be killed individually.

use std::{sync::Arc, time::Duration};

use qmesh_transport::{Dialer, Listener};
use tokio::runtime::{Builder, Runtime};

use super::Endpoint;

/// The runtime of an endpoint. Dropping it drops its tasks and sockets immediately, and nothing more is sent.
struct EndpointRuntime(Option<Runtime>);

impl Drop for EndpointRuntime {
    fn drop(&mut self) {
        let runtime = self.0.take().unwrap();
        // Shut down on another thread: a shutdown blocks, which is not allowed in an asynchronous task.
        std::thread::spawn(|| runtime.shutdown_timeout(Duration::from_secs(1))).join().unwrap();
    }
}

/// Binds an endpoint in a new runtime.
pub(crate) fn bind_in_runtime(bind: impl FnOnce() -> (Arc<dyn Listener>, Arc<dyn Dialer>)) -> Endpoint {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (listener, dialer) = {
        let _inside = runtime.enter();
        bind()
    };
    let handle = runtime.handle().clone();
    let owned_runtime = EndpointRuntime(Some(runtime));
    Endpoint { listener, dialer, runtime: handle, kill: Box::new(move || drop(owned_runtime)) }
}
