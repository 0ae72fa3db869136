//! The hello exchange: each node sends a hello as the first frame on a session's first channel.
//!
//! The handshake has already authenticated the peer. The hello adds the peer's protocol version, features and
//! incarnation.

use std::{sync::Arc, time::Duration};

use prost::Message;
use qmesh_transport::{Channel, ChannelWriter, CloseCode, Credentials, NodeId, Role, Session};
use tokio::time::timeout;

use crate::{
    codec::Codec,
    wire::{
        frame::{Frames, RawFrame, kind},
        framed,
        link::Link,
        messages::{Hello, PROTOCOL},
        path_kind::PathKind,
        rank::{Dial, LostDials, Rank},
    },
};

/// Maximum size in bytes of a channel's first frame, enough for a gossip message. A larger frame closes the
/// channel.
pub(crate) const FIRST_FRAME_MAX: usize = 128 * 1024;

/// The gossip protocol of every node. 0.1.4 checks this; remove with 0.1.6.
const CHITCHAT: &str = "gossip/chitchat";
/// The other gossip protocol of 0.1.4, whose nodes are refused; remove with 0.1.6.
const PULSES: &str = "gossip/pulse";
/// A node with this feature issues certificates on request. When followed by a slash and an id, the feature
/// names the signing key. 0.1.4 needs both forms.
const ISSUES: &str = "issues";
/// What every node announces since 0.1.4. A node that lacks one of them is refused. 0.1.4 checks each before it
/// uses that part of the protocol, so the list must stay while its nodes can join.
const BASELINE: [&str; 8] =
    ["questions", "keys/1", "keys/asks", "rest", "relayed", "proofs", "search", "zstd"];

/// A session whose peer has sent its hello, with the control channel.
#[derive(Debug)]
pub(crate) struct GreetedSession {
    pub(crate) link: Arc<Link>,
    pub(crate) name: String,
    pub(crate) frames: Frames,
    pub(crate) writer: ChannelWriter,
}

/// The hello of this node or of a control client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalHello<'a> {
    pub(crate) credentials: &'a Credentials,
    /// 0 for a control client.
    pub(crate) incarnation: u64,
    /// The sequence number of this dial. 0 on the accepting side, and for a control client.
    pub(crate) dial: u64,
    /// The sessions with the peer that this node has lost.
    pub(crate) lost: LostDials,
    /// False for a control client.
    pub(crate) is_node: bool,
    /// The id of the key with which this node issues certificates. `None` if the node has no CA.
    pub(crate) issues: Option<NodeId>,
    pub(crate) timeout: Duration,
}

/// The reason a hello exchange failed. The session is closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    #[error("the peer did not introduce itself in time")]
    TimedOut,
    #[error("the peer broke the protocol: {0}")]
    Protocol(String),
    #[error("{0}")]
    Refused(String),
    /// This node has a session with another process that uses the same certificate and started
    /// later.
    #[error(
        "two processes use the certificate of {0}, and the other one started later: issue a certificate for each with `qmesh ca issue NAME`"
    )]
    SameKey(String),
    #[error("a node does not talk to itself")]
    Itself,
    #[error("the peer refused the session: {0}")]
    RefusedByPeer(String),
}

/// Performs the hello exchange on a session that this node has dialled.
pub(crate) async fn introduce(
    own: LocalHello<'_>,
    session: Arc<dyn Session>,
) -> Result<GreetedSession, HelloError> {
    if session.peer().id() == own.credentials.id() {
        session.close(CloseCode::UNEXPECTED_PEER, "a node does not talk to itself");
        return Err(HelloError::Itself);
    }
    let greeting = async {
        let Channel { reader, mut writer, .. } = session.open().await.map_err(protocol_error)?;
        writer
            .write_all(framed::encode(kind::HELLO, &hello(own, String::new())))
            .await
            .map_err(protocol_error)?;
        let mut frames = Frames::new(reader, FIRST_FRAME_MAX);
        let theirs = read_hello(&mut frames).await?;
        if !theirs.refused.is_empty() {
            return Err(HelloError::RefusedByPeer(theirs.refused));
        }
        check(own, session.peer().role(), &theirs).map_err(HelloError::Refused)?;
        let rank = rank(&*session, &theirs, Dial::Ours(own.dial), own.lost);
        Ok(greeted_session(Arc::clone(&session), rank, theirs, frames, writer))
    };
    finish_greeting(own, &*session, greeting).await
}

/// Performs the hello exchange on a session that the peer has dialled.
///
/// `current` is the peer's incarnation on the existing session, if any. An older incarnation is refused,
/// because two processes with the same certificate would otherwise replace each other's sessions forever.
pub(crate) async fn receive(
    own: LocalHello<'_>,
    session: Arc<dyn Session>,
    current: Option<u64>,
) -> Result<GreetedSession, HelloError> {
    let greeting = async {
        let Channel { reader, mut writer, .. } = session.accept().await.map_err(protocol_error)?;
        let mut frames = Frames::new(reader, FIRST_FRAME_MAX);
        let theirs = read_hello(&mut frames).await?;
        let is_older = current.is_some_and(|current| theirs.incarnation < current);
        let refused = match check(own, session.peer().role(), &theirs) {
            Err(reason) => Some(HelloError::Refused(reason)),
            Ok(()) => is_older.then(|| HelloError::SameKey(session.peer().name().to_owned())),
        };
        let reason = refused.as_ref().map(HelloError::to_string).unwrap_or_default();
        writer.write_all(framed::encode(kind::HELLO, &hello(own, reason))).await.map_err(protocol_error)?;
        if let Some(refused) = refused {
            // Wait until the dialler has read the reason and closed the session. The hello timeout limits the
            // wait.
            session.closed().await;
            return Err(refused);
        }
        // The hello lists the lost sessions from the dialler's perspective. Convert them to this node's.
        let lost = LostDials { ours: theirs.lost, theirs: theirs.lost_of_receiver }.seen_by_peer();
        let rank = rank(&*session, &theirs, Dial::Theirs(theirs.dial), lost);
        Ok(greeted_session(Arc::clone(&session), rank, theirs, frames, writer))
    };
    finish_greeting(own, &*session, greeting).await
}

/// Waits for the exchange of hellos. Closes the session if the exchange fails.
async fn finish_greeting(
    own: LocalHello<'_>,
    session: &dyn Session,
    greeting: impl Future<Output = Result<GreetedSession, HelloError>>,
) -> Result<GreetedSession, HelloError> {
    let greeted = timeout(own.timeout, greeting).await.unwrap_or(Err(HelloError::TimedOut));
    if let Err(error) = &greeted {
        session.close(CloseCode::PROTOCOL, &error.to_string());
    }
    greeted
}

async fn read_hello(frames: &mut Frames) -> Result<Hello, HelloError> {
    match frames.first().await.map_err(protocol_error)? {
        Some(RawFrame { kind: kind::HELLO, payload }) => Hello::decode(payload).map_err(protocol_error),
        Some(RawFrame { kind, .. }) => {
            Err(HelloError::Protocol(format!("a frame of kind {kind:#04x} before the hello")))
        }
        None => Err(HelloError::Protocol("the control channel ended before the hello".to_owned())),
    }
}

/// Builds the hello message. `refused` is the reason for refusing the session, or empty.
pub(crate) fn hello(own: LocalHello<'_>, refused: String) -> Hello {
    let of_nodes = [CHITCHAT].into_iter().chain(BASELINE).filter(|_| own.is_node).map(str::to_owned);
    let issues = own.issues.into_iter().flat_map(|signer| [ISSUES.to_owned(), format!("{ISSUES}/{signer}")]);
    Hello {
        protocol: PROTOCOL,
        mesh: own.credentials.mesh().to_owned(),
        name: own.credentials.name().to_owned(),
        incarnation: own.incarnation,
        codecs: Codec::ALL.map(|codec| codec.name().to_owned()).to_vec(),
        features: of_nodes.chain(issues).collect(),
        refused,
        dial: own.dial,
        lost: own.lost.ours,
        lost_of_receiver: own.lost.theirs,
    }
}

/// Checks that this node can talk to the peer.
///
/// # Errors
/// The reason for the incompatibility.
fn check(own: LocalHello<'_>, their_role: Role, theirs: &Hello) -> Result<(), String> {
    let (Hello { name, protocol, mesh, .. }, own_name) = (theirs, own.credentials.name());
    if *protocol != PROTOCOL {
        return Err(format!(
            "{name} speaks version {protocol} of the protocol, {own_name} speaks {PROTOCOL}"
        ));
    }
    if mesh != own.credentials.mesh() {
        return Err(format!("{name} belongs to mesh `{mesh}`, not `{}`", own.credentials.mesh()));
    }
    let is_announced = |feature: &str| theirs.features.iter().any(|announced| announced == feature);
    if is_announced(PULSES) {
        return Err(format!(
            "{name} gossips by pulses, which {own_name} does not support; restart all nodes with \
             `--gossip chitchat` while they still run 0.1.4, and then upgrade them"
        ));
    }
    if their_role == Role::Node && !BASELINE.into_iter().all(is_announced) {
        return Err(format!(
            "{name} runs a version of qmesh before 0.1.4, which {own_name} does not support; run 0.1.4 on all nodes first"
        ));
    }
    Ok(())
}

fn rank(session: &dyn Session, theirs: &Hello, dial: Dial, lost: LostDials) -> Rank {
    Rank { incarnation: theirs.incarnation, path: PathKind::of_session(session), dial, lost }
}

fn greeted_session(
    session: Arc<dyn Session>,
    rank: Rank,
    theirs: Hello,
    frames: Frames,
    writer: ChannelWriter,
) -> GreetedSession {
    let name = session.peer().name().to_owned();
    let signer_of = |feature: &String| feature.strip_prefix(ISSUES)?.strip_prefix('/')?.parse().ok();
    let signer = theirs.features.iter().find_map(signer_of);
    GreetedSession { link: Arc::new(Link::new(session, rank, signer)), name, frames, writer }
}

fn protocol_error(error: impl std::fmt::Display) -> HelloError {
    HelloError::Protocol(error.to_string())
}
