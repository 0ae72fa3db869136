//! Lists the services that can be inspected, and calls their instances for an operator.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream};
use tokio::time::Instant;

use crate::{
    call::Caller,
    client::{self, JsonCall},
    control::query::{Answer, InstanceCall},
    node::NodeInner,
    report::Inspected,
    telemetry::Trace,
};

/// Maximum concurrent calls of one query. The rest wait.
const INSTANCE_CALLS_MAX: usize = 128;

/// Merges the nodes' responses into one entry per service with views, sorted by name.
pub(crate) fn with_views(answers: BTreeMap<String, Answer>) -> Vec<Inspected> {
    let mut services = BTreeMap::new();
    for (node, answer) in answers {
        let Answer::Inspected(of_node) = answer else { continue };
        for instance in of_node.into_iter().filter(|it| it.has_views) {
            services.entry(instance.service.clone()).or_insert(instance).nodes.push(node.clone());
        }
    }
    services.into_values().collect()
}

/// Makes the calls within one timeout, and returns their results in order.
pub(super) async fn call_each(
    node: &Arc<NodeInner>,
    operator: &Caller,
    calls: &[InstanceCall],
    timeout: Duration,
) -> Vec<Answer> {
    let deadline = Instant::now() + timeout;
    let calls =
        calls.iter().enumerate().map(|(at, InstanceCall { node: instance, service, method, arguments })| {
            // Nodes that share a name are listed as `NAME (ID)`.
            let id = instance.strip_suffix(')').and_then(|it| it.rsplit_once('('));
            let call = async move {
                let (timeout, instance) =
                    (Some(deadline - Instant::now()), Some(id.map_or(&**instance, |(_, id)| id)));
                let call = JsonCall { timeout, instance, ..JsonCall::new(service, method, arguments) };
                (at, client::call_json(node, Some(operator.clone()), call, Trace::Undecided).await.into())
            };
            call.boxed()
        });
    let answers = stream::iter(Vec::from_iter(calls)).buffer_unordered(INSTANCE_CALLS_MAX);
    answers.collect::<BTreeMap<_, _>>().await.into_values().collect()
}
