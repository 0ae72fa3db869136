//! The process's panic hook, and the injection of panics into a test build.

use std::{panic, sync::Once};

use crate::task::Panic;

/// Lets nodes report where a panic has occurred. The previous hook still runs.
pub(super) fn note_places() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            Panic::note_place(panic);
            previous(panic);
        }));
    });
}

/// Watches the file that `__QMESH_INJECT_PANIC` names, if any. When it holds the path of a running loop or task,
/// makes that panic, and removes the file.
#[cfg(feature = "testing")]
pub(super) fn inject_on_request(node: &crate::handle::Node) {
    use std::{fs, sync::Arc, time::Duration};

    /// Interval at which the file is read.
    const READ_EVERY: Duration = Duration::from_millis(5);

    let Some(file) = std::env::var_os("__QMESH_INJECT_PANIC") else { return };
    let target = Arc::clone(node.inner());
    crate::task::spawn_in(node.inner().tasks(), async move {
        loop {
            if fs::read_to_string(&file).is_ok_and(|path| target.tree().inject_panic(path.trim())) {
                fs::remove_file(&file).expect("the file of `__QMESH_INJECT_PANIC` can be removed");
            }
            tokio::time::sleep(READ_EVERY).await;
        }
    });
}
