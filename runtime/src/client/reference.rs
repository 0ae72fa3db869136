//! Creates a reference to the endpoint that a client calls.

use std::sync::Arc;

use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    client::{
        CallOptions, Route,
        retry::attempts::{CallAttempts, ReachedEndpoint},
        routing::pinning::Pinning,
    },
    contract::Reference,
    node::{NodeInner, Target},
};

/// Returns a reference to the endpoint that a call would go to now. `route` holds the client's endpoints.
///
/// # Errors
/// No endpoint was reached within the call timeout, or the key is invalid.
pub(super) async fn of_route(
    node: Arc<NodeInner>,
    route: Arc<Route>,
    pinning: Option<Arc<Pinning>>,
) -> Result<Reference, Failure> {
    if route.spec.guest.is_some() {
        let detail = "a reference cannot carry `on_behalf_of`; take it from the node's own client";
        return Err(Failure::not_sent(Reason::BadArguments, detail));
    }
    let key = route.selection.key();
    key.map(|key| key.check()).transpose()?;
    let target = match route.spec.target {
        Some(target) => target,
        None => {
            let terms = CallOptions::of(&route.selection).call_terms(0, &node, None, Instant::now())?;
            let mut attempts = CallAttempts::new(Arc::clone(&node), Arc::clone(&route), terms);
            let endpoint = match pinning {
                Some(pinning) => pinning.wait_for_turn(&mut attempts).await?.endpoint,
                None => attempts.reach_endpoint().await?,
            };
            match endpoint {
                ReachedEndpoint::Local(_) => Target::here(&node, None),
                ReachedEndpoint::Remote { remote, .. } => remote.target(),
            }
        }
    };
    Ok(target.reference(&route.spec.service, key.map(|key| &**key.text())))
}
