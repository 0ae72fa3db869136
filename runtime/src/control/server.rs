//! Serves control queries from control clients and other nodes.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use qmesh_discovery::NodeRecord;
use qmesh_transport::{CertificateRequest, ChannelWriter};
use tokio::time::{Instant, timeout};

use crate::{
    call::{Caller, Failure, Metadata, Reason},
    client::{self, JsonCall},
    control::{
        certificates, describe, inspection, monitor, policy,
        query::{self, Answer, Query, RawAnswer},
        questions::{self, QUERY_TIMEOUT, ask_on},
        relay,
    },
    node::{
        NodeInner, Watched,
        peers::{
            admissions::NoCertificate,
            control_channel::{ControlHandler, question_bytes_max},
        },
    },
    policy::{VERSION_KEY, canary::counts::StepReport, state::Transfer},
    report::Ended,
    supervisor::Work,
    task,
    telemetry::Trace,
    wire::{
        link::Link,
        messages::{CallHead, PolicyStamp, Request, Response},
    },
};

/// How long after their own time limit the calls for a control client are dropped.
const CALL_GRACE: Duration = Duration::from_secs(1);

/// The control server of a node.
#[derive(Debug)]
pub(crate) struct ControlServer;

#[async_trait::async_trait]
impl ControlHandler for ControlServer {
    async fn answer(&self, node: &Arc<NodeInner>, control_client: &Caller, request: Request) -> Response {
        let answer = match serde_json::from_slice(&request.query) {
            Ok(query) => answer_to(node, control_client, query).await,
            Err(error) => RawAnswer::unknown(error.to_string()),
        };
        let answer = answer.limited_to(question_bytes_max(&node.config().limits));
        Response { id: request.id, answer: Bytes::copy_from_slice(answer.as_bytes()) }
    }

    async fn answer_peer(
        &self,
        node: &Arc<NodeInner>,
        link: &Link,
        question: Bytes,
        writer: ChannelWriter,
    ) -> Option<Work> {
        questions::answer_peer(node, link, question, writer).await
    }

    async fn admit(
        &self,
        node: &Arc<NodeInner>,
        request: &CertificateRequest,
    ) -> Result<String, NoCertificate> {
        certificates::admit(node, request).await
    }

    async fn renew(&self, node: &Arc<NodeInner>) -> Option<Result<String, String>> {
        certificates::renew(node).await
    }

    async fn extend(&self, node: &Arc<NodeInner>, certificate: String) -> Option<Result<String, String>> {
        certificates::extend(node, certificate).await
    }

    fn monitor(&self, node: Arc<NodeInner>, watched: Watched) -> BoxFuture<'static, Ended> {
        Box::pin(monitor::run(node, watched))
    }

    async fn fetch_lists(&self, link: &Link) -> Result<Vec<String>, Failure> {
        let answer = ask_on(link, &Query::Revocations, Instant::now() + QUERY_TIMEOUT).await?;
        match Answer::from_json(&answer) {
            Ok(Answer::Revocations(lists)) => Ok(lists),
            _ => Err(Failure::unknown(Reason::Protocol, "the peer sent an unexpected response")),
        }
    }

    async fn fetch_policy(&self, link: &Link, own: PolicyStamp) -> Result<Transfer, Failure> {
        let query = Query::Policy { known: 0, texts: own.texts };
        let answer = ask_on(link, &query, Instant::now() + QUERY_TIMEOUT).await?;
        match Answer::from_json(&answer) {
            Ok(Answer::Policy(transfer)) => Ok(transfer),
            _ => Err(Failure::unknown(Reason::Protocol, "the peer sent an unexpected response")),
        }
    }

    async fn send_counts(&self, node: &Arc<NodeInner>, judge: &Arc<NodeRecord>, report: StepReport) -> bool {
        let answer = questions::ask_with_timeout(node, judge, Query::CanaryCounts(report)).await;
        answer.is_ok_and(|answer| matches!(answer.decode(), Answer::Accepted(true)))
    }

    async fn relay(&self, node: &Arc<NodeInner>, link: &Arc<Link>) {
        let (node, link) = (Arc::clone(node), Arc::clone(link));
        // Serving a call runs the program's code.
        task::io(Box::pin(async move { relay::run(&node, &link).await })).await;
    }
}

/// Responds to a control client's query.
pub(crate) async fn answer_to(node: &Arc<NodeInner>, control_client: &Caller, query: Query) -> RawAnswer {
    let answer = match query {
        Query::Methods { service, timeout_ms } => {
            match describe::methods(node, &service, query::timeout(timeout_ms)).await {
                Ok(methods) => Answer::Methods(methods),
                Err(failure) => Answer::Failed(failure.of(&service, "")),
            }
        }
        Query::Describe { service, timeout_ms } => {
            return describe::answer(node, &service, query::timeout(timeout_ms)).await;
        }
        Query::Call { service, method, arguments, timeout_ms, head, .. } => {
            let (caller, client) = (Arc::clone(node), control_client.clone());
            let time_limit = query::timeout(timeout_ms);
            let call = async move {
                // The head carries the call's trace and keys. A head that cannot be decoded is ignored, like an
                // unknown message.
                let mut head = CallHead::decode(&head[..]).unwrap_or_default();
                let (trace, key) = (Trace::take(&mut head), head.key.as_deref());
                let idempotency_key = head.metadata.get(Metadata::IDEMPOTENCY_KEY).map(String::as_str);
                let version = head.metadata.get(VERSION_KEY).map(String::as_str);
                let call = JsonCall::new(&service, &method, &arguments);
                let call = JsonCall { timeout: Some(time_limit), key, idempotency_key, version, ..call };
                client::call_json(&caller, Some(client), call, trace).await.into()
            };
            call_on_workers(node, time_limit, Box::pin(call)).await
        }
        // These calls inspect services, so a diagnosis does not wait for the end of a stall.
        Query::CallEach { calls, .. } if node.is_stalled() => {
            let failure = Failure::not_sent(Reason::Unavailable, stalled(node));
            Answer::Each(vec![Answer::Failed(failure); calls.len()])
        }
        Query::CallEach { calls, timeout_ms } => {
            let (caller, client) = (Arc::clone(node), control_client.clone());
            let time_limit = query::timeout(timeout_ms);
            let calls = async move {
                Answer::Each(inspection::call_each(&caller, &client, &calls, time_limit).await)
            };
            call_on_workers(node, time_limit, Box::pin(calls)).await
        }
        Query::Revoke { list } => match node.adopt_list(&list) {
            Ok(()) => questions::answer(node, Query::Revocations).await,
            Err(error) => Answer::Failed(Failure::not_executed(Reason::BadArguments, error.to_string())),
        },
        Query::Policy { texts, .. } => policy::for_author(node, texts),
        Query::SetPolicy { policy, texts, .. } => policy::set(node, &policy, texts),
        Query::PolicyStatus => Answer::PolicyStatus(Box::new(policy::status(
            node,
            questions::everywhere(node, &Query::PolicyOfNode).await,
        ))),
        Query::Return { certificates } => {
            certificates::answer_client(node, control_client, certificates).await
        }
        Query::Of { query, .. } | Query::Everywhere { query } if query.is_only_for_nodes() => {
            questions::answer(node, *query).await
        }
        Query::Of { node: other, query } => return questions::ask_named(node, &other, *query).await,
        Query::Everywhere { query } => Answer::Everywhere(questions::gather(node, &query).await),
        local_query => questions::answer(node, local_query).await,
    };
    RawAnswer::of(&answer)
}

/// Makes calls on the program's workers, because a local one runs the program's code. During a stall, their own
/// timers do not fire.
async fn call_on_workers(
    node: &NodeInner,
    time_limit: Duration,
    calls: BoxFuture<'static, Answer>,
) -> Answer {
    let answer = timeout(time_limit.saturating_add(CALL_GRACE), task::io(calls)).await;
    answer.unwrap_or_else(|_late| Answer::Failed(Failure::unknown(Reason::DeadlineExceeded, stalled(node))))
}

fn stalled(node: &NodeInner) -> String {
    format!("the program blocks all worker threads of {}", node.name())
}
