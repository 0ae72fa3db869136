//! Rejects keys that differ from a field only in case or separators. A Rust service would ignore such a key,
//! and run the call with the field's default.

use std::{sync::Arc, time::Duration};

use qmesh::{ControlClient, Json, MethodInfo};
use qmesh_schema::{Contract, Lock, Part, ValueError};

/// Maximum time to wait for a service's description. The call is then made without the check.
const DESCRIPTION_WAIT_MAX: Duration = Duration::from_secs(2);

/// Checks the values of one call. The default accepts every value.
#[derive(Default)]
pub(super) struct Spelling(Option<(Contract, Arc<str>)>);

impl Spelling {
    /// Fetches the contract of `method`, if the call may have nested objects. The service itself checks the
    /// names of its parameters.
    pub(super) async fn of(
        client: &mut ControlClient,
        method: &MethodInfo,
        arguments: &Json,
        timeout: Duration,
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
                .map(|contract| (contract, method.name.as_str().into())),
        )
    }

    /// # Errors
    /// The value has a misspelled key.
    pub(super) fn check(&self, part: Part, value: &Json) -> Result<(), ValueError> {
        let Some((contract, name)) = &self.0 else { return Ok(()) };
        let method = contract.methods().iter().find(|method| method.name == *name);
        method
            .and_then(|method| contract.converter(method).find_misspelled_key(part, value.as_str()))
            .map_or(Ok(()), Err)
    }
}
