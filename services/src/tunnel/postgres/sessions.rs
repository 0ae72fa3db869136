//! Tracks which server runs each PostgreSQL session of a port, so that cancel requests reach the right
//! server.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use qmesh::{CallError, Failure, NodeId, Reason};

use super::{KeySearch, Opening, is_encrypting, opening};
use crate::tunnel::{
    Origin,
    exposers::{Connected, Exposers, NotConnected},
    forwarder::Unserved,
    socket::{ReadBuffer, Socket},
};

/// The sessions that one port has begun.
#[derive(Debug, Default)]
pub(in crate::tunnel) struct Sessions {
    /// The exposer behind each open session, by the session's key.
    keys: Mutex<BTreeMap<Vec<u8>, NodeId>>,
    /// The exposer of all encrypted sessions. Their keys are not visible, so they must all use one server.
    of_encrypted: Mutex<Option<NodeId>>,
}

/// A session whose key is being searched for, or stays registered until this is dropped.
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
    ) -> Result<Connected, Unserved> {
        let (mut buffer, mut begun) = (ReadBuffer::new(), BytesMut::new());
        let mut asked: Option<Connected> = None;
        loop {
            let opening = opening(&begun);
            if opening == Opening::More {
                socket.read_more(&mut buffer, &mut begun).await?;
                continue;
            }
            let wanted = self.exposer_of(&opening);
            let asked_right = asked.take().filter(|asked| wanted.is_none_or(|id| id == asked.exposer.id));
            let mut server = match asked_right {
                Some(server) => server,
                None => exposers.connect(tunnel, wanted, origin).await?,
            };
            let lost = |why| lost(tunnel, &server.exposer.name, why);
            server.streams.to.send(begun.clone().freeze()).await.map_err(lost)?;
            // The exposer of the encrypted sessions keeps them if it is only full or slow.
            let is_stand_in = wanted.is_some_and(|id| id != server.exposer.id && exposers.has(tunnel, id));
            match opening {
                Opening::More | Opening::Cancels(_) => {}
                Opening::IsEncrypted if is_stand_in => {}
                Opening::IsEncrypted => *self.of_encrypted.lock() = Some(server.exposer.id),
                Opening::Session => {
                    let mut session = Session::new(Arc::clone(self), server.exposer.id);
                    server.streams.from = server.streams.from.map(move |bytes| session.read(bytes));
                }
                Opening::AsksForEncryption => {
                    let answer =
                        server.streams.from.recv().await.map_err(lost)?.ok_or_else(|| lost(ended()))?;
                    let can_encrypt = matches!(answer[..], [byte] if is_encrypting(byte));
                    if can_encrypt && !is_stand_in && !self.keep_encrypted_at(server.exposer.id, wanted) {
                        continue;
                    }
                    socket.write_all(&answer).await?;
                    if answer.len() == 1 && !can_encrypt {
                        begun.clear();
                        asked = Some(server);
                        continue;
                    }
                }
            }
            return Ok(server);
        }
    }

    /// Assigns an encrypted session to this exposer. Returns `false` if another exposer has the encrypted
    /// sessions.
    fn keep_encrypted_at(&self, exposer: NodeId, wanted: Option<NodeId>) -> bool {
        let mut kept = self.of_encrypted.lock();
        if kept.is_none() || *kept == wanted {
            // If this is a different exposer, the previous exposer is gone.
            *kept = Some(exposer);
        }
        *kept == Some(exposer)
    }

    /// The exposer that must serve a client with this opening, or `None` if any exposer can.
    fn exposer_of(&self, opening: &Opening) -> Option<NodeId> {
        match opening {
            Opening::More | Opening::Session => None,
            Opening::AsksForEncryption | Opening::IsEncrypted => *self.of_encrypted.lock(),
            Opening::Cancels(key) => {
                let known = self.keys.lock().get(key).copied();
                known.or_else(|| *self.of_encrypted.lock())
            }
        }
    }
}

fn lost(tunnel: &str, exposer: &str, why: Failure) -> NotConnected {
    NotConnected::Failed {
        tunnel: tunnel.to_owned(),
        exposer: exposer.to_owned(),
        why: CallError::Failed(why),
    }
}

fn ended() -> Failure {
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
