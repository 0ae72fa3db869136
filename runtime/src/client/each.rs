//! Calls all instances of a service concurrently.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use qmesh_discovery::NodeRecord;

use crate::{client::Route, node::NodeInner};

/// Maximum instances that `each` calls concurrently. The next is called when one replies.
const CONCURRENCY_MAX: usize = 256;

/// The result from one node's instance. See [`ServiceClient::each`](crate::ServiceClient::each).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FromNode<T> {
    /// The name of the node.
    pub node: String,
    /// The reply or the error.
    pub answer: T,
}

/// Calls each instance in the directory. Returns the results sorted by node name.
pub(crate) fn each<T, F, A>(
    node: &NodeInner,
    route: &Route,
    call_instance: A,
) -> impl Future<Output = Vec<FromNode<T>>> + Send + use<T, F, A>
where
    T: Send,
    F: Future<Output = T> + Send,
    A: Fn(&Arc<NodeRecord>) -> F,
{
    let snapshot = node.snapshot();
    let instances = route.records(node, &snapshot);
    let selected = instances.iter().filter(|record| route.selection.admits(&record.name, record.id));
    let calls: Vec<_> =
        selected.map(|record| (record.name.clone(), record.id, call_instance(record))).collect();
    async move {
        let calls = calls.into_iter().map(|(node, id, call)| async move {
            let answer = call.await;
            (id, FromNode { node, answer })
        });
        let mut answers: Vec<_> = stream::iter(calls).buffer_unordered(CONCURRENCY_MAX).collect().await;
        answers.sort_by(|(id, one), (other_id, other)| (&one.node, id).cmp(&(&other.node, other_id)));
        answers.into_iter().map(|(_, answer)| answer).collect()
    }
}
