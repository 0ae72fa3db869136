//! Tracks which server runs each PostgreSQL session of a port, so that cancel requests reach the right
//! server.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use qmesh::{CallError, Failure, Reason, identity::NodeId};

use super::{FirstMessage, KeySearch, first_message, is_encrypting};
use crate::tunnel::{
    Origin,
    exposers::{ConnectFailure, Connected, Exposers},
    forwarder::ServeError,
    socket::{ReadBuffer, Socket},
};

/// The PostgreSQL sessions that were opened through one port.
#[derive(Debug, Default)]
pub(in crate::tunnel) struct Sessions {
    /// The exposer (the node in front of a server) of each open session, by the session's cancel key.
    keys: Mutex<BTreeMap<Vec<u8>, NodeId>>,
    /// The exposer of all encrypted sessions. Their keys are not visible, so they must all use one server.
    encrypted_exposer: Mutex<Option<NodeId>>,
}

/// Finds a session's cancel key in the server's bytes, and keeps the key registered until dropped.
struct Session {
    sessions: Arc<Sessions>,
    exposer: NodeId,
    search: KeySearch,
    key: Option<Vec<u8>>,
}

impl Sessions {
    /// Connects a client to the right server, and forwards the bytes that were read to choose it.
    pub(in crate::tunnel) async fn connect(
        self: &Arc<Self>,
        exposers: &Exposers,
        tunnel: &str,
        socket: &Socket,
        origin: Origin,
    ) -> Result<Connected, ServeError> {
        let (mut buffer, mut received) = (ReadBuffer::new(), BytesMut::new());
        let mut negotiated: Option<Connected> = None;
        loop {
            let first_message = first_message(&received);
            if first_message == FirstMessage::More {
                socket.read_more(&mut buffer, &mut received).await?;
                continue;
            }
            // Only a cancel request follows its session to an exposer that is drained.
            let is_cancel = matches!(first_message, FirstMessage::CancelRequest(_));
            let known = self.exposer_of(&first_message);
            let wanted = known.filter(|id| is_cancel || exposers.is_exposed_by(tunnel, *id));
            let reusable =
                negotiated.take().filter(|negotiated| wanted.is_none_or(|id| id == negotiated.exposer.id));
            let mut server = match reusable {
                Some(server) => server,
                None => exposers.connect(tunnel, wanted, origin).await?,
            };
            let connection_lost = |why| connection_lost(tunnel, &server.exposer.name, why);
            server.streams.to.send(received.clone().freeze()).await.map_err(connection_lost)?;
            // If the `wanted` exposer still exposes the tunnel, it was only full or slow. The exposer that
            // was reached instead is then a temporary stand-in, and must not take over the encrypted
            // sessions.
            let is_stand_in =
                wanted.is_some_and(|id| id != server.exposer.id && exposers.is_exposed_by(tunnel, id));
            match first_message {
                FirstMessage::More | FirstMessage::CancelRequest(_) => {}
                FirstMessage::DirectTls if is_stand_in => {}
                FirstMessage::DirectTls => *self.encrypted_exposer.lock() = Some(server.exposer.id),
                FirstMessage::Session => {
                    let mut session = Session::new(Arc::clone(self), server.exposer.id);
                    server.streams.from = server.streams.from.map(move |bytes| session.read(bytes));
                }
                FirstMessage::EncryptionRequest => {
                    let reply = server
                        .streams
                        .from
                        .recv()
                        .await
                        .map_err(connection_lost)?
                        .ok_or_else(|| connection_lost(closed_without_reply()))?;
                    let can_encrypt = matches!(reply[..], [byte] if is_encrypting(byte));
                    if can_encrypt && !is_stand_in && !self.pin_encrypted_to(server.exposer.id, known) {
                        continue;
                    }
                    socket.write_all(&reply).await?;
                    if reply.len() == 1 && !can_encrypt {
                        received.clear();
                        negotiated = Some(server);
                        continue;
                    }
                }
            }
            return Ok(server);
        }
    }

    /// Pins the encrypted sessions to `exposer`. `before` is the exposer that was pinned when the connection
    /// attempt began. Returns `false` if a different exposer has been pinned in the meantime.
    fn pin_encrypted_to(&self, exposer: NodeId, before: Option<NodeId>) -> bool {
        let mut pinned = self.encrypted_exposer.lock();
        if pinned.is_none() || *pinned == before {
            // Pin `exposer`. If it differs from `before`, then that one is gone or drained, and can safely
            // be replaced.
            *pinned = Some(exposer);
        }
        *pinned == Some(exposer)
    }

    /// The exposer that must serve a client with this first message, or `None` if any exposer can.
    fn exposer_of(&self, first_message: &FirstMessage) -> Option<NodeId> {
        match first_message {
            FirstMessage::More | FirstMessage::Session => None,
            FirstMessage::EncryptionRequest | FirstMessage::DirectTls => *self.encrypted_exposer.lock(),
            FirstMessage::CancelRequest(key) => {
                let known = self.keys.lock().get(key).copied();
                known.or_else(|| *self.encrypted_exposer.lock())
            }
        }
    }
}

fn connection_lost(tunnel: &str, exposer: &str, why: Failure) -> ConnectFailure {
    ConnectFailure::Failed {
        tunnel: tunnel.to_owned(),
        exposer: exposer.to_owned(),
        why: CallError::Failed(why),
    }
}

fn closed_without_reply() -> Failure {
    Failure::new(
        qmesh::Outcome::Unknown,
        Reason::Cancelled,
        "the server closed the connection without an answer",
    )
}

impl Session {
    const fn new(sessions: Arc<Sessions>, exposer: NodeId) -> Self {
        Self { sessions, exposer, search: KeySearch::new(), key: None }
    }

    /// Inspects the bytes that the server sends.
    fn read(&mut self, bytes: Bytes) -> Bytes {
        if let Some(key) = self.search.read(&bytes) {
            self.sessions.keys.lock().insert(key.clone(), self.exposer);
            self.key = Some(key);
        }
        bytes
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.sessions.keys.lock().remove(key);
        }
    }
}
