//! The tokio runtime of a program, which may start inside another one.

use std::panic::catch_unwind;

use tokio::{runtime::Builder, task::block_in_place};

use crate::run::problem::ProgramError;

/// Runs a future to its end in a new runtime.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, ProgramError> {
    // Only an attempt tells whether this thread drives a single-threaded runtime, or just has its handle.
    if catch_unwind(|| block_in_place(|| ())).is_err() {
        return Err(ProgramError::failed("`qmesh::run` would block this single-threaded tokio runtime")
            .hint(
                "remove `#[tokio::main]` and `async` from `main`; `qmesh::run_with` runs your async code",
            ));
    }
    block_in_place(|| {
        let runtime = Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| ProgramError::failed(error.to_string()))?;
        let output = runtime.block_on(future);
        // Do not wait for blocked threads, such as one that reads standard input.
        runtime.shutdown_background();
        Ok(output)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn run_a_timer() -> Result<(), ProgramError> {
        block_on(async { tokio::time::sleep(Duration::from_millis(1)).await })
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_program_runs_under_tokio_main() {
        run_a_timer().unwrap();
    }

    #[tokio::test]
    async fn a_single_threaded_runtime_is_told_the_fix() {
        assert!(run_a_timer().unwrap_err().advice().unwrap().contains("remove `#[tokio::main]`"));
    }

    #[test]
    fn the_handle_of_a_single_threaded_runtime_is_no_obstacle() {
        let other = Builder::new_current_thread().build().unwrap();
        let _entered = other.enter();
        run_a_timer().unwrap();
    }
}
