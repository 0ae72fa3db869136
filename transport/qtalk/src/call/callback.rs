//! Functions passed as values: `{"$fnptr": id}`. The id is a selector (the name by which a call addresses a
//! function) that the sender serves.

use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize, Serializer, de::DeserializeOwned};

use super::{Call, CallError, HandlerError, Peer, clean_selector, handlers::Handler, peer::State};

/// A handle to a remote function. It can be called on the session it arrived on, for as long as the remote
/// side keeps it registered.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FunctionPointer {
    /// The selector of the function.
    #[serde(rename = "$fnptr")]
    pub id: String,
}

/// A local function that the remote side can call. It serializes as a [`FunctionPointer`].
///
/// Dropping it unregisters the function. Calls in flight continue, and later calls are treated like calls to
/// any unknown selector.
#[derive(Debug)]
#[must_use = "dropping a callback removes its function"]
pub struct Callback {
    pointer: FunctionPointer,
    peer: Weak<State>,
}

// === impl Peer ===

impl Peer {
    /// Registers a typed function under a random selector. See
    /// [`Handlers::function`](super::Handlers::function).
    pub fn callback<A, R, F>(&self, function: impl Fn(Self, A) -> F + Send + Sync + 'static) -> Callback
    where
        A: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, HandlerError>> + Send + 'static,
    {
        self.register(Handler::function(function))
    }

    /// Registers a raw handler under a random selector. See [`Handlers::raw`](super::Handlers::raw).
    pub fn raw_callback<F>(&self, handler: impl Fn(Call) -> F + Send + Sync + 'static) -> Callback
    where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        self.register(Handler::raw(handler))
    }

    fn register(&self, handler: Handler) -> Callback {
        // Generate the id from 96 random bits. It has twenty characters, like the ids of qtalk-go.
        let id = data_encoding::BASE32_DNSSEC.encode(&rand::random::<[u8; 12]>());
        self.0.callbacks.lock().insert(clean_selector(&id), handler);
        Callback { pointer: FunctionPointer { id }, peer: Arc::downgrade(&self.0) }
    }
}

// === impl FunctionPointer ===

impl FunctionPointer {
    /// Calls the function through the peer that received this pointer.
    ///
    /// # Errors
    ///
    /// As [`Peer::call`].
    pub async fn call<R: DeserializeOwned>(
        &self,
        peer: &Peer,
        arguments: &(impl Serialize + ?Sized),
    ) -> Result<R, CallError> {
        peer.call(&self.id, arguments).await
    }
}

// === impl Callback ===

impl Callback {
    /// The selector of the function.
    pub fn id(&self) -> &str {
        &self.pointer.id
    }
}

impl Serialize for Callback {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.pointer.serialize(serializer)
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        if let Some(peer) = self.peer.upgrade() {
            // The function may own other callbacks, so drop it after releasing the lock.
            let function = peer.callbacks.lock().remove(&clean_selector(self.id()));
            drop(function);
        }
    }
}
