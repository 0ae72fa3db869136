//! Warns of keys that differ from a field only in case or separators. A Rust service rejects most such keys
//! itself, but ignores them in `flatten`, `tag` and `untagged` types, and older versions ignore all of them.
//! The key may also be a serde `alias`, which contracts do not list, so rejecting it would break valid calls.

use std::{sync::Arc, time::Duration};

use qmesh::{ControlClient, Json, MethodInfo};
use qmesh_schema::{Contract, Lock, Part};

use crate::output::{self, OutputFormat};

/// Maximum time to wait for a service's description. The call is then made without the check.
const DESCRIPTION_WAIT_MAX: Duration = Duration::from_secs(2);

/// Checks the values of one call. The default accepts every value.
#[derive(Default)]
pub(super) struct Spelling(Option<(Contract, Arc<str>, OutputFormat)>);

impl Spelling {
    /// Fetches the contract of `method`, if the call may have nested objects. The service itself checks the
    /// names of its parameters.
    pub(super) async fn of(
        client: &mut ControlClient,
        method: &MethodInfo,
        arguments: &Json,
        timeout: Duration,
        format: OutputFormat,
    ) -> Self {
        if !method.upload && arguments.as_str().matches('{').count() < 2 {
            return Self::default();
        }
        // Older nodes have no descriptions.
        let Ok(Ok(description)) = client.describe(&method.service, timeout.min(DESCRIPTION_WAIT_MAX)).await
        else {
            return Self::default();
        };
        Self(
            Contract::new(description, &Lock::default())
                .ok()
                .map(|contract| (contract, method.name.as_str().into(), format)),
        )
    }

    /// Prints a warning if the value has a misspelled key.
    pub(super) fn check(&self, part: Part, value: &Json) {
        let Some((contract, name, format)) = &self.0 else { return };
        let Some(method) = contract.methods().iter().find(|method| method.name == *name) else { return };
        if let Some(why) = contract.converter(method).find_misspelled_key(part, value.as_str()) {
            output::notice(
                &format!("warning: {why}; the service may ignore it unless it is an alias"),
                *format,
            );
        }
    }
}
