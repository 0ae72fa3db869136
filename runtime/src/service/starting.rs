//! Marks the code that starts a service, such as its warm-up. That code may send to the service before it is ready.

tokio::task_local! {
    /// The address of the service.
    static SERVICE: usize;
}

/// Runs a step of the start of the service with this address.
pub(super) fn step_of<F: Future>(service: usize, step: F) -> impl Future<Output = F::Output> {
    SERVICE.scope(service, step)
}

/// Whether the code that is being polled starts the service with this address.
pub(super) fn is_step_of(service: usize) -> bool {
    SERVICE.try_get().is_ok_and(|starting| starting == service)
}
