//! Connects a Yjs document that lives elsewhere to its owner, without decoding it. The gateway uses this for
//! `y-websocket` clients.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use qmesh::{Caller, NodeRef, Receiver};
use qmesh_ingress::Named;

use crate::{
    access::{Origin, Right},
    census::Kind,
    error::Error,
    limits::{self, PIECE_BYTES, WHOLE_UPDATE_BYTES_MAX},
    presence::{Member, Membership, Presence},
    protocol::{Blob, Checked, DocumentOwnerClient, Item, OPENED_AT},
    replica::{
        Changes, OPERATION_TIMEOUT, Replica,
        remote::{Remote, with_origin},
        state::Change,
    },
    watch::Watch,
};
pub use crate::{
    lib0::{Decoder, put_bytes, put_number},
    limits::UPDATE_BYTES_MAX,
    protocol::Form,
};

/// The service that rules must allow for a Yjs client.
pub const SERVICE: &str = "replica.Documents";
/// The method that rules must allow for a Yjs client.
pub const METHOD: &str = "connect";
/// The method that rules must allow for [`read`].
pub const READ_METHOD: &str = "read";
/// Timeout for storing updates that are larger than a piece.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Adds what the owner must know about a relay's client to a call.
macro_rules! for_client {
    ($relay:expr, $call:expr) => {
        with_origin!($call, $relay.replica.remote, &$relay.origin)
            .metadata(OPENED_AT, $relay.opened_at.to_string())
    };
}

/// The calls of one client to the owner of a document. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Relay {
    pub(crate) replica: Arc<Replica>,
    owner: DocumentOwnerClient,
    origin: Option<Origin>,
    /// The revision at which the client opened the document.
    opened_at: u64,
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

/// Reads a document for an external client, if it exists. `admit` gets its size while it arrives.
///
/// # Errors
/// The name is not valid, the client may not read, the owner is unavailable, or `admit` has failed.
pub async fn read(
    node: &NodeRef,
    name: &str,
    client: &Named,
    form: Form,
    admit: impl FnMut(usize) -> Result<(), Error>,
) -> Result<Option<Bytes>, Error> {
    let remote = Remote::new(node.clone(), Kind::Document, name)?;
    let origin = Origin::new(SERVICE, READ_METHOD, [&client.caller], client.claims());
    let call = with_origin!(remote.client::<DocumentOwnerClient>().read(form), remote, Some(&origin));
    let content = join(call.idle_timeout(OPERATION_TIMEOUT).await?, admit).await?;
    Ok(Some(content).filter(|it| !it.is_empty()))
}

async fn join(
    mut pieces: Receiver<Blob>,
    mut admit: impl FnMut(usize) -> Result<(), Error>,
) -> Result<Bytes, Error> {
    let mut whole = Vec::new();
    while let Some(Blob(piece)) = pieces.recv().await? {
        admit(whole.len() + piece.len())?;
        whole.extend_from_slice(&piece);
    }
    Ok(whole.into())
}

impl Relay {
    pub(crate) fn new(replica: Arc<Replica>, origin: Option<Origin>, opened_at: u64) -> Self {
        Self { owner: replica.remote.client(), replica, origin, opened_at }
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
        let Checked { position, right } = remote.check(Some(&origin), OPERATION_TIMEOUT).await?;
        let presence =
            Presence::new(Replica::open(Remote { kind: Kind::Awareness, ..remote.clone() }).await?);
        let awareness = Awareness { presence, caller: origin.caller().to_owned() };
        Ok((Self::new(Replica::open(remote).await?, Some(origin), position.revision), awareness, right))
    }

    /// Returns the client's current right.
    ///
    /// # Errors
    /// The client may no longer read, or the owner is unavailable.
    pub async fn right(&self) -> Result<Right, Error> {
        Ok(self.replica.remote.check(self.origin.as_ref(), OPERATION_TIMEOUT).await?.right)
    }

    /// Resolves when this node's probes have not reached the owner or its store for about `grace`.
    pub async fn outage(&self, grace: Duration) -> Error {
        // Waiting for the replica instead would wake each client at each update.
        let mut samples = 0;
        loop {
            tokio::time::sleep(grace / 2).await;
            match self.replica.outage() {
                Some(error) if samples == 2 => return error,
                Some(_) => samples += 1,
                None => samples = 0,
            }
        }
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
        admit: impl FnMut(usize) -> Result<(), Error>,
    ) -> Result<Difference, Error> {
        let _permit = self.replica.syncs.acquire().await;
        let call = for_client!(self, self.owner.sync(Blob(state_vector)));
        let mut items = call.idle_timeout(OPERATION_TIMEOUT).await?;
        let empty = || Error::Unavailable("the owner sent no state vector".to_owned());
        let Blob(state_vector) = items.recv().await?.ok_or_else(empty)?;
        Ok(Difference { state_vector, update: join(items, admit).await? })
    }

    /// Stores updates in order. Returns for each whether the owner had all that it depends on. If not, the owner
    /// has dropped a part of it, and a [sync](Self::sync) finds what is missing.
    ///
    /// # Errors
    /// The client may not write, an update is malformed or too large, or the owner is unavailable.
    pub async fn send(&self, updates: Vec<Bytes>) -> Result<Vec<bool>, Error> {
        let (mut results, mut updates) = (Vec::new(), updates.into_iter().peekable());
        while updates.peek().is_some() {
            if let Some(update) = updates.next_if(|it| it.len() > WHOLE_UPDATE_BYTES_MAX) {
                limits::check_update(&update)?;
                let call = for_client!(self, self.owner.upload(Receiver::of(Blob::pieces(&update))));
                results.push(call.timeout(UPLOAD_TIMEOUT).await?);
                continue;
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(update) =
                updates.next_if(|it| bytes < PIECE_BYTES && it.len() <= WHOLE_UPDATE_BYTES_MAX)
            {
                bytes += update.len() + size_of::<Blob>();
                batch.push(Blob(update));
            }
            let call = for_client!(self, self.owner.update(batch));
            results.extend(if bytes > PIECE_BYTES { call.timeout(UPLOAD_TIMEOUT) } else { call }.await?);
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
