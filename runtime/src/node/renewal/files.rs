//! Follows the files with a node's certificate, key and trusted CAs.
//!
//! The files are polled by path, which also detects the symlink swap of a Kubernetes volume. A change applies
//! once two polls agree. A file that is still being written may be valid but incomplete, and a CA that is
//! missing for only a moment would close sessions.

use std::{future::pending, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh_transport::{Credentials, Identity};
use tokio::time::{Instant, sleep};

use crate::{
    events::{self, MeshEvent},
    node::{NodeInner, diagnostics::is_same_reason},
};

/// Interval at which certificate files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the warning about unusable certificate files is repeated.
const REMINDER_INTERVAL: Duration = Duration::from_hours(1);

/// The most recent warning.
struct Warning {
    why: String,
    at: Instant,
}

/// Applies changes of the identity's files, if it has any.
pub(super) async fn follow(node: &NodeInner, identity: &Identity) -> ! {
    let Some(paths) = identity.files() else { pending().await };
    let [certificate, key, authority] = paths.map(|path| path.display().to_string());
    let what = format!("its certificate files ({certificate}, {key}, {authority})");
    let last_error = Arc::new(Mutex::new(None::<String>));
    let reported = Arc::clone(&last_error);
    let _check = node.diagnostics().reloads.register(what, move || reported.lock().clone());
    let (mut previous, mut warning) = (Ok(node.current_credentials()), None::<Warning>);
    loop {
        sleep(POLL_INTERVAL).await;
        let loaded = identity.credentials(node.name()).map_err(|error| error.to_string());
        if !agree(&previous, &loaded) {
            previous = loaded;
            continue;
        }
        let applied = loaded.and_then(|loaded| node.use_credentials(&loaded));
        *last_error.lock() = applied.as_ref().err().cloned();
        let Err(why) = applied else {
            warning = None;
            continue;
        };
        let is_recent =
            |last: &Warning| is_same_reason(&last.why, &why) && last.at.elapsed() < REMINDER_INTERVAL;
        if !warning.as_ref().is_some_and(is_recent) {
            node.events().emit(MeshEvent::CertificateNotRenewed { why: events::why(&why) });
            warning = Some(Warning { why, at: Instant::now() });
        }
    }
}

fn agree(one: &Result<Credentials, String>, other: &Result<Credentials, String>) -> bool {
    match (one, other) {
        (Ok(one), Ok(other)) => one.has_same_certificates(other),
        (Err(one), Err(other)) => one == other,
        _ => false,
    }
}
