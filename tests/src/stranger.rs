//! A peer with valid credentials that can send any bytes.
//!
//! The bytes are hand-written from the protocol documentation, so that a protocol change fails these tests.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use qmesh::{Address, Identity, MemoryNetwork, identity::NodeId};
use qmesh_transport::{Channel, Dialer, QuicConfig, QuicEndpoint, Session};

/// The kinds of frames.
pub mod kind {
    /// Introduces a node, on the first channel of a session.
    pub const HELLO: u8 = 0x01;
    /// Every other message on that channel.
    pub const CONTROL: u8 = 0x02;
    /// Gossip.
    pub const GOSSIP: u8 = 0x08;
    /// Opens a call channel.
    pub const OPEN: u8 = 0x10;
    /// Accepts an [`OPEN`].
    pub const OPENED: u8 = 0x11;
    /// Rejects an [`OPEN`].
    pub const REFUSED: u8 = 0x12;
    /// A call.
    pub const CALL: u8 = 0x20;
    /// A one-way send.
    pub const ONE_WAY: u8 = 0x21;
    /// Cancels a call.
    pub const CANCEL: u8 = 0x22;
    /// A call with streams.
    pub const STREAM: u8 = 0x23;
    /// An item of a stream.
    pub const ITEM: u8 = 0x24;
    /// The end of a stream.
    pub const END: u8 = 0x25;
    /// Aborts a stream.
    pub const CUT: u8 = 0x26;
    /// The result of a call.
    pub const REPLY: u8 = 0x28;
    /// The cumulative outcome counts of one-way sends.
    pub const ACKNOWLEDGE: u8 = 0x29;
    /// A query about a node.
    pub const QUESTION: u8 = 0x30;
    /// The response to a [`QUESTION`].
    pub const ANSWER: u8 = 0x31;
}

/// A peer that dials one node.
#[derive(Debug)]
pub struct Stranger {
    dialer: Arc<dyn Dialer>,
    target: Address,
    /// Keeps the socket of `dialer` open.
    _socket: Option<QuicEndpoint>,
}

impl Stranger {
    /// Creates a peer with a node certificate that dials `target` in an in-memory network.
    ///
    /// # Errors
    /// Fails if the name is taken.
    pub fn in_memory(network: &MemoryNetwork, identity: &Identity, target: &str) -> Result<Self> {
        let endpoint = network.bind("stranger", identity.credentials("stranger")?)?;
        Ok(Self { dialer: endpoint.dialer(), target: Address::memory(target), _socket: None })
    }

    /// Creates a peer with a CLI client certificate that dials `target` in an in-memory network.
    ///
    /// # Errors
    /// Fails if the name is taken.
    pub fn cli_client_in_memory(network: &MemoryNetwork, identity: &Identity, target: &str) -> Result<Self> {
        let endpoint = network.bind("stranger", identity.client_credentials("stranger")?)?;
        Ok(Self { dialer: endpoint.dialer(), target: Address::memory(target), _socket: None })
    }

    /// Creates a peer with a node certificate that dials over QUIC on this host.
    ///
    /// # Errors
    /// Fails if no socket can be opened.
    pub fn over_quic(identity: &Identity, target: Address) -> Result<Self> {
        let here = "quic://127.0.0.1:0".parse()?;
        let endpoint = QuicEndpoint::bind(&here, identity.credentials("stranger")?, QuicConfig::default())?;
        Ok(Self { dialer: endpoint.dialer(), target, _socket: Some(endpoint) })
    }

    /// Creates a peer with a CLI client certificate that dials over QUIC on this host.
    ///
    /// # Errors
    /// Fails if no socket can be opened.
    pub fn cli_client_over_quic(identity: &Identity, target: Address) -> Result<Self> {
        let endpoint = QuicEndpoint::client(identity.client_credentials("stranger")?, QuicConfig::default())?;
        Ok(Self { dialer: endpoint.dialer(), target, _socket: Some(endpoint) })
    }

    /// Dials, and sends nothing.
    ///
    /// # Errors
    /// Fails if the handshake fails.
    pub async fn dial(&self) -> Result<Arc<dyn Session>> {
        Ok(self.dialer.dial(&self.target, None).await?)
    }

    /// Dials, and sends `bytes` on the first channel.
    ///
    /// # Errors
    /// Fails if the session closes.
    pub async fn dial_and_send(&self, bytes: impl Into<Bytes>) -> Result<(Arc<dyn Session>, Channel)> {
        let session = self.dial().await?;
        let channel = open(&*session, bytes).await?;
        Ok((session, channel))
    }

    /// Dials, and sends a valid hello. Returns the session and its control channel.
    ///
    /// # Errors
    /// Fails if the hello is rejected.
    pub async fn introduce(&self, mesh: &str) -> Result<(Arc<dyn Session>, Channel)> {
        let (session, mut control) = self.dial_and_send(frame(kind::HELLO, &hello(1, mesh))).await?;
        let (kind, _) = read_frame(&mut control).await?.context("no hello came back")?;
        ensure!(kind == kind::HELLO, "a frame of kind {kind:#04x} instead of a hello");
        Ok((session, control))
    }
}

/// Sends a query on a CLI client's control channel, and waits for the response.
///
/// # Errors
/// Fails if the session closes or the response is malformed.
pub async fn query(control: &mut Channel, question: &serde_json::Value) -> Result<serde_json::Value> {
    let request = [vec![0x08, 1], field(2, question.to_string().as_bytes())].concat();
    control.writer.write_all(frame(kind::CONTROL, &field(4, &request))).await?;
    let (kind, response) = read_frame(control).await?.context("the control channel ended")?;
    ensure!(kind == kind::CONTROL, "a frame of kind {kind:#04x} on the control channel");
    // The JSON is the last field of the response.
    let begin = response.iter().position(|byte| *byte == b'{').context("a response without JSON")?;
    Ok(serde_json::from_slice(&response[begin..])?)
}

/// Opens a channel of the session and sends `bytes` on it.
///
/// # Errors
/// Fails if the session closes.
pub async fn open(session: &dyn Session, bytes: impl Into<Bytes>) -> Result<Channel> {
    let mut channel = session.open().await?;
    channel.writer.write_all(bytes.into()).await?;
    Ok(channel)
}

/// Encodes a frame.
#[must_use]
pub fn frame(kind: u8, payload: &[u8]) -> Bytes {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    header(kind, length, payload)
}

/// Encodes a frame whose header declares an arbitrary length.
#[must_use]
pub fn header(kind: u8, length: u32, payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(kind);
    bytes.put_u32(length);
    bytes.put_slice(payload);
    bytes.freeze()
}

/// Encodes the hello of a node in its first incarnation, in Protobuf.
#[must_use]
pub fn hello(protocol: u8, mesh: &str) -> Vec<u8> {
    let features = ["questions", "keys/1", "keys/asks", "rest", "relayed", "proofs", "search", "zstd"];
    hello_with(protocol, mesh, &features)
}

/// Like [`hello`], with these features.
#[must_use]
pub fn hello_with(protocol: u8, mesh: &str, features: &[&str]) -> Vec<u8> {
    let features: Vec<u8> = features.iter().flat_map(|feature| text(6, feature)).collect();
    [&[0x08, protocol][..], &text(2, mesh), &text(3, "stranger"), &[0x20, 1], &features].concat()
}

/// Encodes the announcement that the sender has the revocation list of the CA `authority` with this sequence
/// number.
#[must_use]
pub fn list_announcement(authority: NodeId, number: u64) -> Bytes {
    let mut list = field(1, authority.as_bytes());
    list.push(0x10);
    let mut rest = number;
    while rest >= 0x80 {
        list.push(u8::try_from(rest & 0x7f).unwrap_or(0) | 0x80);
        rest >>= 7;
    }
    list.push(u8::try_from(rest).unwrap_or(0));
    frame(kind::CONTROL, &field(6, &field(1, &list)))
}

/// Encodes the payload of an `OPEN` frame, which opens a call channel, in Protobuf. Each method is a name and
/// a signature.
#[must_use]
pub fn open_request(service: &str, codec: &str, methods: &[(&str, &str)]) -> Vec<u8> {
    let method = |(name, signature): &(&str, &str)| field(3, &[text(1, name), text(2, signature)].concat());
    [text(1, service), text(2, codec), methods.iter().flat_map(method).collect()].concat()
}

fn text(tag: u8, text: &str) -> Vec<u8> {
    field(tag, text.as_bytes())
}

/// A Protobuf field of bytes.
fn field(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = vec![tag << 3 | 2];
    let mut length = bytes.len();
    while length >= 0x80 {
        out.push(u8::try_from(length & 0x7f).unwrap_or(0) | 0x80);
        length >>= 7;
    }
    out.push(u8::try_from(length).unwrap_or(0));
    out.extend_from_slice(bytes);
    out
}

/// Reads the next frame. Returns `None` at the end of the channel, whether it was finished or reset.
///
/// # Errors
/// Fails if the channel ends in the middle of a frame.
pub async fn read_frame(channel: &mut Channel) -> Result<Option<(u8, Bytes)>> {
    let Some(mut head) = read_exactly(channel, 5).await? else { return Ok(None) };
    let kind = head.get_u8();
    let length = head.get_u32() as usize;
    let payload = read_exactly(channel, length).await?.context("a header without its payload")?;
    Ok(Some((kind, payload)))
}

async fn read_exactly(channel: &mut Channel, length: usize) -> Result<Option<Bytes>> {
    let mut bytes = BytesMut::new();
    while bytes.len() < length {
        let missing = length - bytes.len();
        match channel.reader.read(&mut bytes, missing).await {
            Ok(0) | Err(_) if bytes.is_empty() => return Ok(None),
            Ok(0) => bail!("the channel ended after {} of {length} bytes", bytes.len()),
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Some(bytes.freeze()))
}
