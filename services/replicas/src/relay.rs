//! Connects a Yjs document that lives elsewhere to its owner, without decoding it. The gateway uses this for
//! `y-websocket` clients.

use std::sync::Arc;

use bytes::Bytes;
use qmesh::{Caller, NodeRef};
use qmesh_ingress::Named;

pub use crate::lib0::{Decoder, put_bytes, put_number};
use crate::{
    access::{Origin, Right},
    census::Kind,
    error::Error,
    limits::{self, PIECE_BYTES},
    presence::{Member, Membership, Presence},
    protocol::{Blob, DocumentOwnerClient, Item},
    replica::{
        Changes, OPERATION_TIMEOUT, Replica,
        remote::{Remote, with_origin},
        state::Change,
    },
    watch::Watch,
};

/// The service that rules must allow for a Yjs client.
pub const SERVICE: &str = "replica.Documents";
/// The method that rules must allow for a Yjs client.
pub const METHOD: &str = "connect";

/// The calls of one client to the owner of a document. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Relay {
    pub(crate) replica: Arc<Replica>,
    owner: DocumentOwnerClient,
    origin: Option<Origin>,
}

/// The stored updates of a document.
#[derive(Debug)]
pub struct Updates(Changes);

/// An item of [`Updates`].
#[derive(Debug)]
pub enum Incoming {
    /// An update in Yjs's encoding 1.
    Update(Bytes),
    /// Updates may be missing on either side, so the client must [sync](Relay::sync). This is the first item.
    Resync,
}

/// The result of [`Relay::sync`].
#[derive(Debug)]
pub struct Difference {
    /// The owner's state vector.
    pub state_vector: Bytes,
    /// An update with all that the client lacks.
    pub update: Bytes,
}

/// A client's clock, and its state as JSON.
pub type AwarenessState = (u64, String);

/// The awareness states of a document's clients. A member's key is its client id.
#[derive(Debug)]
pub struct Awareness {
    presence: Presence<AwarenessState>,
    caller: String,
}

impl Relay {
    pub(crate) fn new(replica: Arc<Replica>, origin: Option<Origin>) -> Self {
        Self { owner: replica.remote.client(), replica, origin }
    }

    /// Opens a document and its awareness for an external client, and returns the client's right.
    ///
    /// # Errors
    /// The name is not valid, the client may not read, or the owner is unavailable.
    pub async fn open(
        node: &NodeRef,
        name: &str,
        caller: &Caller,
    ) -> Result<(Self, Awareness, Right), Error> {
        Self::open_as(node, name, Origin::new(SERVICE, METHOD, [caller], None)).await
    }

    /// Like [`open`](Self::open), and shows the claims of the client's token to the authorizer.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn open_for(
        node: &NodeRef,
        name: &str,
        client: &Named,
    ) -> Result<(Self, Awareness, Right), Error> {
        Self::open_as(node, name, Origin::new(SERVICE, METHOD, [&client.caller], client.claims())).await
    }

    async fn open_as(node: &NodeRef, name: &str, origin: Origin) -> Result<(Self, Awareness, Right), Error> {
        let remote = Remote::new(node.clone(), Kind::Document, name)?;
        let right = remote.check(Some(&origin), OPERATION_TIMEOUT).await?.right;
        let presence =
            Presence::new(Replica::open(Remote { kind: Kind::Awareness, ..remote.clone() }).await?);
        let awareness = Awareness { presence, caller: origin.caller().to_owned() };
        Ok((Self::new(Replica::open(remote).await?, Some(origin)), awareness, right))
    }

    /// Returns the client's current right.
    ///
    /// # Errors
    /// The client may no longer read, or the owner is unavailable.
    pub async fn right(&self) -> Result<Right, Error> {
        Ok(self.replica.remote.check(self.origin.as_ref(), OPERATION_TIMEOUT).await?.right)
    }

    /// Starts to receive updates.
    #[must_use]
    pub fn updates(&self) -> Updates {
        Updates(self.replica.changes())
    }

    /// Fetches what a state vector lacks. `admit` gets the size of the update while it arrives.
    ///
    /// # Errors
    /// The state vector is malformed, the owner is unavailable, or `admit` has failed.
    pub async fn sync(
        &self,
        state_vector: Bytes,
        mut admit: impl FnMut(usize) -> Result<(), Error>,
    ) -> Result<Difference, Error> {
        let _permit = self.replica.syncs.acquire().await;
        let call = with_origin!(self.owner.sync(Blob(state_vector)), self.replica.remote, &self.origin);
        let mut items = call.idle_timeout(OPERATION_TIMEOUT).await?;
        let empty = || Error::Unavailable("the owner sent no state vector".to_owned());
        let (Blob(state_vector), mut update) = (items.recv().await?.ok_or_else(empty)?, Vec::new());
        while let Some(Blob(piece)) = items.recv().await? {
            admit(update.len() + piece.len())?;
            update.extend_from_slice(&piece);
        }
        Ok(Difference { state_vector, update: update.into() })
    }

    /// Stores updates in order. Returns for each whether the owner had all that it depends on. If not, the owner
    /// has dropped a part of it, and a [sync](Self::sync) finds what is missing.
    ///
    /// # Errors
    /// The client may not write, an update is malformed or too large, or the owner is unavailable.
    pub async fn send(&self, updates: Vec<Bytes>) -> Result<Vec<bool>, Error> {
        let (mut results, mut updates) = (Vec::new(), updates.into_iter().peekable());
        while updates.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(update) = updates.next_if(|_| bytes < PIECE_BYTES) {
                limits::check_update(&update)?;
                bytes += update.len() + size_of::<Blob>();
                batch.push(Blob(update));
            }
            results.extend(with_origin!(self.owner.update(batch), self.replica.remote, &self.origin).await?);
        }
        Ok(results)
    }
}

impl Updates {
    /// Returns the next item, or `None` once the node has stopped.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Incoming> {
        loop {
            match self.0.next().await? {
                Change::Snapshot { .. } => return Some(Incoming::Resync),
                Change::Item(Item::Update { bytes, .. }) => return Some(Incoming::Update(bytes)),
                _ => {}
            }
        }
    }
}

impl Awareness {
    /// Publishes a client's state until the result is dropped.
    ///
    /// # Errors
    /// The state is too large, or the document has too many clients.
    pub fn join(&self, client: u64, state: &AwarenessState) -> Result<Membership<AwarenessState>, Error> {
        let client = client.to_string();
        self.presence.hold(&self.caller, &client, &client, state)
    }

    /// Starts a watch of all clients' states.
    #[must_use]
    pub fn watch(&self) -> Watch<Member<AwarenessState>> {
        self.presence.watch()
    }
}
