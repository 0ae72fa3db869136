//! A session's control channel, which carries pings, drain announcements, and queries from control clients.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use prost::Message;
use qmesh_discovery::NodeRecord;
use qmesh_transport::{CertificateRequest, ChannelWriter};

use crate::{
    call::{Caller, Failure},
    config::Limits,
    limit::Limit,
    node::{NodeInner, Peer, Watched, peers::admissions::NoCertificate},
    policy::{canary::counts::StepReport, state::Transfer},
    report::Ended,
    supervisor::Work,
    wire::{
        control::send,
        frame::{FrameError, Frames, RawFrame, kind},
        link::Link,
        messages::{Control, PolicyStamp, Request, Response, control::Kind},
        priority,
    },
};

/// Serves queries about the mesh, and makes calls for control clients. The builder injects the handler to
/// break a dependency cycle: the handler needs clients, and clients need nodes.
#[async_trait::async_trait]
pub(crate) trait ControlHandler: fmt::Debug + Send + Sync {
    /// Answers one request from a control client. `guest` is the identity of that client.
    async fn answer(&self, node: &Arc<NodeInner>, guest: &Caller, request: Request) -> Response;

    /// Serves another node's query about this node. Returns the remaining work, or `None` if the peer has too
    /// many concurrent queries.
    async fn answer_peer(
        &self,
        node: &Arc<NodeInner>,
        link: &Link,
        question: Bytes,
        writer: ChannelWriter,
    ) -> Option<Work>;

    /// Obtains a certificate for a host that has no valid one.
    async fn admit(
        &self,
        node: &Arc<NodeInner>,
        request: &CertificateRequest,
    ) -> Result<String, NoCertificate>;

    /// Requests a new certificate for this node from the mesh. `None` if no node can issue one.
    async fn renew(&self, node: &Arc<NodeInner>) -> Option<Result<String, String>>;

    /// Asks the mesh's CA to extend this host's delegated CA, given that CA's certificate as PEM. `None` if
    /// no node holds the mesh's CA.
    async fn extend(&self, node: &Arc<NodeInner>, certificate: String) -> Option<Result<String, String>>;

    /// Waits for a service or an instance to stop.
    fn monitor(&self, node: Arc<NodeInner>, watched: Watched) -> BoxFuture<'static, Ended>;

    /// Fetches a peer's revocation lists.
    async fn fetch_lists(&self, link: &Link) -> Result<Vec<String>, Failure>;

    /// Fetches a peer's verdicts, and its traffic policy unless this node has it.
    async fn fetch_policy(&self, link: &Link, own: PolicyStamp) -> Result<Transfer, Failure>;

    /// Sends a caller's counts of a canary to a judge. Returns whether the judge has accepted them.
    async fn send_counts(&self, node: &Arc<NodeInner>, judge: &Arc<NodeRecord>, report: StepReport) -> bool;

    /// Relays a control client's calls with streams until its session closes.
    async fn relay(&self, node: &Arc<NodeInner>, link: &Arc<Link>);
}

/// Maximum size of a query or response in bytes: a call's arguments or reply, plus the JSON envelope.
pub(crate) const fn question_bytes_max(limits: &Limits) -> usize {
    limits.message_bytes_max + 64 * 1024
}

/// Runs the control channel until it closes, and returns the reason. `peer` is `None` for a control client,
/// which is not a member.
pub(crate) async fn run(
    node: &Arc<NodeInner>,
    peer: Option<&Peer>,
    link: &Link,
    frames: &mut Frames,
    writer: &mut ChannelWriter,
) -> String {
    if peer.is_none() {
        // Raise the frame limit for a control client, because its query may carry the arguments of a call.
        frames.set_limit(question_bytes_max(&node.config().limits));
    } else {
        writer.set_priority(priority::CONTROL);
        send(&link.control, Kind::StreamBudget(u64::from(node.config().quic.session_window / 2)));
    }
    tokio::select! {
        biased;
        ended = read(node, peer, link, frames) => match ended {
            Ok(()) => "the peer closed the control channel".to_owned(),
            Err(error) => error.to_string(),
        },
        // Use the cancel-safe writer, because this loop runs again when the session is retired.
        ended = link.control.write_to(writer, |()| None) => match ended {
            Ok(()) => "the control channel was closed here".to_owned(),
            Err(error) => error.to_string(),
        },
        why = node.close_when_invalid(link) => why,
    }
}

async fn read(
    node: &Arc<NodeInner>,
    peer: Option<&Peer>,
    link: &Link,
    frames: &mut Frames,
) -> Result<(), FrameError> {
    // The identity of the other side. It is used only if that side is a control client.
    let guest = Caller::proven(link.session().peer().clone());
    let mut answers = FuturesUnordered::new();
    let queries_max = node.limiters.get(Limit::SessionQueries).max();
    loop {
        frames.free_buffer();
        let frame = tokio::select! {
            biased;
            Some(response) = answers.next() => {
                send(&link.control, Kind::Response(response));
                continue;
            }
            frame = frames.first(), if answers.len() < queries_max => frame?,
        };
        let Some(RawFrame { kind, payload }) = frame else { return Ok(()) };
        if kind != kind::CONTROL {
            return Err(FrameError::Unexpected(kind));
        }
        let message = Control::decode(payload).map_err(|_bad| FrameError::Malformed(kind))?;
        match message.kind {
            Some(Kind::Ping(number)) => send(&link.control, Kind::Pong(number)),
            Some(Kind::Pong(number)) => link.handle_pong(number),
            Some(Kind::StreamBudget(bytes)) => link.credit.handle_budget(bytes),
            Some(Kind::Consumed(consumed)) => link.credit.handle_consumed(&consumed),
            Some(Kind::Read(read)) => link.credit.handle_read(&read),
            Some(Kind::GoAway(_)) => {
                link.retire();
                peer.inspect(|peer| peer.stop_new_calls());
                node.notify_change();
            }
            Some(Kind::Request(request)) if peer.is_none() => {
                answers.push(node.parts.control.answer(node, &guest, request))
            }
            Some(Kind::Revocations(announced)) if peer.is_some() => {
                node.handle_announced_lists(link, announced)
            }
            Some(Kind::Policy(stamp)) if peer.is_some() => node.handle_announced_policy(link, stamp),
            // An offer to close the idle session, or the acceptance of such an offer.
            Some(Kind::Rest(agrees)) => link.idle_close.handle_message(agrees),
            // The peer reports that it has lost its session with another node.
            Some(Kind::Ended(ended)) if peer.is_some() => {
                node.handle_loss_report(link.session().peer().id(), &ended)
            }
            Some(Kind::Observed(address)) => {
                peer.inspect(|peer| node.handle_observed(peer, &address));
            }
            Some(Kind::Rendezvous(message)) => {
                peer.inspect(|peer| node.handle_rendezvous(peer.id(), message));
            }
            Some(Kind::Proof(proof)) => link.proofs.handle_message(proof),
            // Ignore the rest. Members send queries on dedicated channels, and unknown kinds come from newer
            // versions.
            _ => {}
        }
        link.control.wait_for_room().await;
    }
}
