//! Files and URLs that a node or its listeners reload, such as certificates, tokens and key sets.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use crate::task::{UserValue, user_code};

/// Makes `qmesh doctor` report a failing reload until it is dropped. See
/// [`Reporter::check_reloads`](crate::diagnostics::Reporter::check_reloads).
#[must_use = "failures are no longer reported when this is dropped"]
pub struct ReloadCheck(Arc<Check>);

struct Check {
    what: String,
    last_error: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

/// The registered checks.
#[derive(Debug, Default)]
pub(crate) struct Reloads(Mutex<Vec<Weak<Check>>>);

impl Reloads {
    pub(crate) fn register(
        &self,
        what: String,
        last_error: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> ReloadCheck {
        let last_error = UserValue::new(last_error);
        let check = Arc::new(Check { what, last_error: Box::new(move || user_code::call(&*last_error)) });
        let mut checks = self.0.lock();
        checks.retain(|check| check.strong_count() > 0);
        checks.push(Arc::downgrade(&check));
        ReloadCheck(check)
    }

    /// Returns the errors of the failing reloads, by subject.
    pub(crate) fn failures(&self) -> BTreeMap<String, String> {
        // Release the lock before running the checks, which may read files.
        let checks: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        checks.iter().filter_map(|check| Some((check.what.clone(), (check.last_error)()?))).collect()
    }
}

impl_debug!(ReloadCheck, it => it.0.what);
