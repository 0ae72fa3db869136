//! Serves control queries from control clients and other nodes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use qmesh_discovery::NodeRecord;
use qmesh_transport::{CertificateRequest, ChannelWriter};
use tokio::time::Instant;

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
    telemetry::Trace,
    wire::{
        link::Link,
        messages::{CallHead, PolicyStamp, Request, Response},
    },
};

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
        relay::run(node, link).await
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
            let timeout = Some(query::timeout(timeout_ms));
            // The head carries the call's trace and keys. A head that cannot be decoded is ignored, like an
            // unknown message.
            let mut head = CallHead::decode(&head[..]).unwrap_or_default();
            let (trace, key) = (Trace::take(&mut head), head.key.as_deref());
            let idempotency_key = head.metadata.get(Metadata::IDEMPOTENCY_KEY).map(String::as_str);
            let version = head.metadata.get(VERSION_KEY).map(String::as_str);
            let call = JsonCall::new(&service, &method, &arguments);
            let call = JsonCall { timeout, key, idempotency_key, version, ..call };
            client::call_json(node, Some(control_client.clone()), call, trace).await.into()
        }
        Query::CallEach { calls, timeout_ms } => Answer::Each(
            inspection::call_each(node, control_client, &calls, query::timeout(timeout_ms)).await,
        ),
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
