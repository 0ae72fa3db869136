//! Gets the description of a service from a node that serves it.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use qmesh_discovery::NodeState;

use crate::{
    call::{Failure, Reason},
    client,
    control::{
        query::{Answer, Query, RawAnswer},
        questions,
    },
    description::{Description, MethodDescription},
    node::{NodeInner, offers},
    report::MethodInfo,
    telemetry::MethodName,
    time::duration::millis,
};

/// Maximum endpoints to query in turn for a description before `describe` fails.
const DESCRIBERS_MAX: usize = 8;

/// A description, and the response that it came in.
struct Described {
    description: Description,
    answer: RawAnswer,
}

/// Returns the description from the local endpoint, or else from the most recently started endpoint. Starting
/// and draining nodes are queried last. Waits for an endpoint until the timeout.
///
/// # Errors
/// No node serves the service, or none returned its description.
pub(crate) async fn describe(
    node: &Arc<NodeInner>,
    service: &str,
    wait_max: Duration,
) -> Result<Description, Failure> {
    let Described { description, .. } = fetch(node, service, wait_max).await?;
    add_to_metrics(node, service, &description);
    Ok(description)
}

/// Like [`describe`], for a control client.
pub(super) async fn answer(node: &Arc<NodeInner>, service: &str, wait_max: Duration) -> RawAnswer {
    match fetch(node, service, wait_max).await {
        Ok(Described { description, answer }) => {
            add_to_metrics(node, service, &description);
            answer
        }
        Err(failure) => RawAnswer::of(&Answer::Failed(failure)),
    }
}

fn add_to_metrics(node: &NodeInner, service: &str, description: &Description) {
    if let Some(metrics) = node.telemetry().by_name_metrics() {
        for method in &description.methods {
            metrics.add(MethodName { service, method: &method.name });
        }
    }
}

/// Lists the methods of a service. One that speaks no JSON, such as an HTTP service, has them only in its description.
pub(crate) async fn methods(
    node: &Arc<NodeInner>,
    service: &str,
    wait_max: Duration,
) -> Result<Vec<MethodInfo>, Failure> {
    let description = match client::methods(node, service, wait_max).await {
        Err(failure) if failure.reason() == Reason::UnknownCodec => {
            fetch(node, service, wait_max).await?.description
        }
        listed => return listed,
    };
    let info = |method: MethodDescription| MethodInfo {
        timeout_ms: client::defaults_of(&node.policy(), service, &method.name)
            .timeout
            .map(|it| millis(it.value)),
        service: service.to_owned(),
        name: method.name,
        signature: method.signature,
        one_way: method.one_way,
        idempotent: method.idempotent,
        upload: method.upload.is_some(),
        download: method.download,
    };
    Ok(description.methods.into_iter().map(info).collect())
}

async fn fetch(node: &Arc<NodeInner>, service: &str, wait_max: Duration) -> Result<Described, Failure> {
    let add_service_name = |failure: Failure| failure.of(service, "");
    if node.service(service).is_none() && !node.snapshot().nodes().any(|record| offers(record, service)) {
        // `methods` is called only to wait for an endpoint as a call would, and to fail with the same
        // message.
        client::methods(node, service, wait_max).await.map_err(add_service_name)?;
    }
    if node.service(service).is_some() {
        let own = questions::description(node, service);
        let answer = RawAnswer::of(&own);
        return Ok(Described { description: extract(own).map_err(add_service_name)?, answer });
    }
    let snapshot = node.snapshot();
    let mut records: Vec<_> = snapshot.nodes().filter(|record| offers(record, service)).collect();
    records.sort_by_key(|record| (record.state != NodeState::Ready, Reverse(record.generation), record.id));
    let mut failure = Failure::not_sent(Reason::NoEndpoint, format!("no node serves {service}"));
    for record in records.into_iter().take(DESCRIBERS_MAX) {
        let query = Query::Describe { service: service.to_owned(), timeout_ms: 0 };
        let answer = questions::ask_with_timeout(node, record, query).await;
        match answer.and_then(|answer| Ok(Described { description: extract(answer.decode())?, answer })) {
            Ok(described) => return Ok(described),
            Err(other) => failure = other.at(&record.name),
        }
    }
    Err(add_service_name(failure))
}

/// Extracts the description from a node's response.
///
/// # Errors
/// The response contains no description.
pub(super) fn extract(answer: Answer) -> Result<Description, Failure> {
    match answer {
        Answer::Description(description) => Ok(*description),
        Answer::Failed(failure) => Err(failure),
        Answer::Unknown(why) => Err(Failure::not_executed(Reason::Protocol, why)),
        _ => Err(Failure::not_executed(Reason::Protocol, "the node sent an unexpected response")),
    }
}
