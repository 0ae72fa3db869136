//! Keeps a console without a credential from deleting stored state, unless its operator has allowed that.

use serde::Deserialize;

use crate::{
    call::{Failure, Reason},
    codec::Json,
    control::query::{Answer, InstanceCall, Query},
    node::{NodeInner, diagnostics::store_servers::is_state_companion},
    report::STATE_PREFIX,
};

const DELETES_REFUSED: &str = "a console without a token may not delete stored state; start its node with \
                               --console-token-file or --console-deletes, or use `qmesh state`";

#[derive(Deserialize)]
struct EndStuck {
    discards: bool,
}

/// Returns the response to a query that would delete something.
pub(super) fn refusal(node: &NodeInner, query: &Query) -> Option<Answer> {
    let refused = || Answer::Failed(Failure::not_executed(Reason::Refused, DELETES_REFUSED));
    match query {
        Query::Call { service, method, arguments, .. } => {
            deletes(node, service, method, arguments).then(refused)
        }
        Query::CallEach { calls, .. } => {
            let is_deletion =
                |call: &InstanceCall| deletes(node, &call.service, &call.method, &call.arguments);
            calls.iter().any(is_deletion).then(refused)
        }
        _ => None,
    }
}

fn deletes(node: &NodeInner, service: &str, method: &str, arguments: &Json) -> bool {
    // Routes accept other spellings of a method.
    let spelled = String::from_iter(method.chars().filter(char::is_ascii_alphanumeric)).to_ascii_lowercase();
    let is_deletion = match &*spelled {
        "delete" | "discard" => true,
        "endstuck" => !matches!(arguments.read(), Ok(EndStuck { discards: false })),
        _ => false,
    };
    // A call waits for a service that is not there yet, so only a known one can be an ordinary service.
    let is_ordinary = || {
        let snapshot = node.snapshot();
        let mut offers = snapshot.endpoints(service).iter().filter_map(|it| it.service(service)).peekable();
        offers.peek().is_some() && !offers.any(is_state_companion)
    };
    is_deletion && service.starts_with(STATE_PREFIX) && !is_ordinary()
}
