//! A typed call to the local endpoint. The arguments are moved, not encoded.
//!
//! Moved arguments cannot be resent, so a call that may fail over to another instance keeps an encoded copy.
//! The copy is skipped if the method is so quick that encoding would add noticeable overhead, unless the caller
//! or the policy has set retries.

use std::{future, pin::pin, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::oneshot,
    time::{Instant, error::Elapsed, timeout_at},
};

use crate::{
    call::{Failure, Reason, inherited::HandlerReport},
    client::{
        Choice, Client,
        options::CallTerms,
        outgoing::{
            answer::{self, decode},
            calls::AttemptResult,
        },
        retry::attempts::{CallAttempts, Destination, ReplySource},
    },
    node::NodeInner,
    service::{
        CallResult, Conditions, Contract, Endpoint, Envelope, Forms, LocalAnswer, Reply, Returns, Settled,
    },
};

/// The endpoint that has queued a call, and the wait for its reply.
type Queued<Wait> = Result<(Arc<Endpoint>, Wait), Failure>;

/// Builds the typed call for a local endpoint.
pub type Make<C, A, R> = fn(A, Reply<<R as Returns>::Value, <R as Returns>::Error>) -> <C as Contract>::Call;

/// A call to the local endpoint that has not started yet.
pub(crate) struct LocalCall<C: Contract, A, R: Returns> {
    pub(crate) local: Arc<Endpoint>,
    pub(crate) arguments: A,
    pub(crate) make: Make<C, A, R>,
}

impl<C: Contract, A, R: Returns> LocalCall<C, A, R>
where
    A: Serialize + DeserializeOwned + Send + 'static,
{
    /// Starts the call. If the endpoint's queue is full, the call goes to another node.
    #[inline(never)]
    pub(crate) fn start(
        self,
        client: &Client<C>,
        forms: Forms<R>,
        terms: CallTerms,
        has_retries: bool,
        now: Instant,
    ) -> BoxFuture<'static, CallResult<R>> {
        if !Self::needs_copy(&terms, has_retries) && self.local.inbox.admit_now(1) {
            return match self.attempt_once(client.node(), terms, now) {
                Ok(answer) => Box::pin(answer),
                Err(failure) => Box::pin(future::ready(Err(failure))),
            };
        }
        Box::pin(self.call_with_failover(client.new_attempts(terms).remote_only(), forms, has_retries, now))
    }

    /// Whether to keep an encoded copy of the arguments, so that the call can fail over. The ticket is the
    /// balancer's record of the attempt.
    #[inline]
    fn needs_copy(terms: &CallTerms, has_retries: bool) -> bool {
        terms.ticket().is_some_and(|ticket| {
            has_retries
                || ticket.is_probe()
                || (C::METHODS[terms.method].idempotent && !ticket.is_quick_and_healthy())
        })
    }

    async fn call_with_failover(
        self,
        mut attempts: CallAttempts,
        forms: Forms<R>,
        has_retries: bool,
        now: Instant,
    ) -> CallResult<R> {
        let (node, codec) = (Arc::clone(&attempts.node), attempts.route.spec.codec);
        let classify = |codec, reply: &_| answer::typed::<C, _>(forms.1, codec, reply);
        let admitted = self.local.inbox.admit(attempts.deadline(), now).await;
        let has_others = attempts.route.table(&node).pick_remote().is_some();
        let copy = if let Err(failure) = admitted {
            attempts.terms.record_attempt_end(Some(HandlerReport::NONE), Err(&failure));
            if !has_others {
                return Err(failure);
            }
            attempts.route.encode(&self.arguments)?
        } else {
            let needs_copy = has_others && Self::needs_copy(&attempts.terms, has_retries);
            // Without a copy, make a single attempt. This also covers arguments that cannot be encoded, which
            // can still be moved.
            let Some(Ok(copy)) = needs_copy.then(|| attempts.route.encode(&self.arguments)) else {
                return self.attempt_once(&node, attempts.terms, Instant::now())?.await;
            };
            let at = Destination::local(&node, C::METHODS[attempts.terms.method].idempotent);
            let mut answer = None;
            let reply_source = match self.queue(&node, &mut attempts.terms, Instant::now()) {
                Ok((local, queued)) => {
                    let attempt = timeout_at(attempts.deadline(), queued).map(|ended| {
                        result(&local, ended).store_reply(&mut answer, answer::of_result::<C, _, _>)
                    });
                    attempts.follow(at, pin!(attempt), &std::sync::OnceLock::new(), &copy, &classify).await?
                }
                Err(failure) => attempts.retry(at, failure).map(|()| ReplySource::Retry)?,
            };
            match reply_source {
                ReplySource::Answered => return answer.ok_or_else(Failure::unanswered),
                ReplySource::Replaced(raw) => return decode::<R>(forms, codec, &raw),
                ReplySource::Retry => copy,
            }
        };
        let raw = attempts.call(&copy, &classify).await?;
        decode::<R>(forms, codec, &raw)
    }

    /// Runs a single attempt in the queue slot that the caller has reserved. The returned future waits for
    /// the reply.
    #[inline]
    pub(crate) fn attempt_once(
        self,
        node: &NodeInner,
        mut terms: CallTerms,
        now: Instant,
    ) -> Result<impl Future<Output = CallResult<R>> + use<C, A, R>, Failure> {
        let (local, queued) = self.queue(node, &mut terms, now)?;
        Ok(timeout_at(terms.deadline(), queued).map(move |ended| {
            let ended = result(&local, ended);
            terms.record_attempt_end(ended.report, ended.result.as_ref().map(answer::of_result::<C, _, _>));
            ended.result
        }))
    }

    #[inline]
    fn queue(
        self,
        node: &NodeInner,
        terms: &mut CallTerms,
        now: Instant,
    ) -> Queued<impl Future<Output = LocalAnswer<R::Value, R::Error>> + Send + use<C, A, R>> {
        let (to, answer) = oneshot::channel();
        let conditions = Conditions::call(terms.deadline(), terms.begin_attempt(Choice::local(node)));
        let call = (self.make)(self.arguments, Reply::local(to));
        // `run_own` queues a call that this node makes to its own service.
        let queued = self.local.run_own(Envelope::local::<C>(call, terms.method, conditions), answer, now);
        if let Err(failure) = &queued {
            terms.record_attempt_end(Some(HandlerReport::NONE), Err(failure));
        }
        Ok((self.local, queued?))
    }
}

/// Converts the result of a local call, or its timeout, into an `AttemptResult`.
#[inline]
fn result<T>(local: &Endpoint, ended: Result<Settled<T>, Elapsed>) -> AttemptResult<T> {
    match ended {
        Ok(Settled { result, report }) => AttemptResult { result, report: Some(report) },
        Err(_elapsed) => AttemptResult { result: Err(local.unanswered()), report: None },
    }
}

/// Checks that the local endpoint takes typed calls of the contract `C`.
///
/// # Errors
/// *Not sent*, if the endpoint has another contract.
#[inline]
pub(crate) fn typed<C: Contract>(local: Arc<Endpoint>) -> Result<Arc<Endpoint>, Failure> {
    if local.serves::<C>() { Ok(local) } else { Err(other_contract()) }
}

#[cold]
fn other_contract() -> Failure {
    let detail = "this node serves another contract of the same name; use the trait that the node serves";
    Failure::not_sent(Reason::Incompatible, detail)
}
