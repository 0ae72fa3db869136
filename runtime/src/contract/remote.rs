//! A reference to a service, an entity or a callback, which can be sent in a message.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    marker::PhantomData,
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::reference::{ParseRemoteError, Reference, Referent};

/// A reference to one service, entity or callback in one incarnation of its node. `C` is the client type that
/// calls it: `Remote<ChatClient>`.
///
/// A reference is a plain value. It can be an argument, a reply or a stream item, and any node that receives
/// it can create a client from it. That client's calls never go to another endpoint or to a later incarnation
/// of the node. Once the incarnation has ended, they fail as *not executed* with
/// [`Reason::Stale`](crate::Reason::Stale).
///
/// A reference does not keep its target alive and grants no permissions: the service's policies still
/// authorize each caller. Every codec encodes it as its `Display` string. `Debug` omits a callback's id, so
/// use `Debug` in logs.
///
/// ```
/// use qmesh::prelude::*;
///
/// #[qmesh::service(name = "docs.Listener")]
/// trait Listener {
///     async fn hear(&self, line: String);
/// }
///
/// #[qmesh::service(name = "docs.Greeter")]
/// trait Greeter {
///     async fn greet(&self, cx: &Context, listener: qmesh::Remote<ListenerClient>) -> Result<(), Failure>;
/// }
///
/// struct Porter;
///
/// impl Greeter for Porter {
///     async fn greet(&self, cx: &Context, listener: qmesh::Remote<ListenerClient>) -> Result<(), Failure> {
///         listener.client(cx).hear("welcome").await
///     }
/// }
/// ```
pub struct Remote<C> {
    reference: Arc<Reference>,
    client: PhantomData<fn() -> C>,
}

/// Deserializes a reference from a string.
struct TextVisitor;

impl<C> Remote<C> {
    pub(crate) fn new(reference: Reference) -> Self {
        Self { reference: Arc::new(reference), client: PhantomData }
    }

    #[cfg(feature = "node")]
    pub(crate) fn reference(&self) -> &Reference {
        &self.reference
    }

    /// Returns the service name. For a callback, this is the name of its server.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.reference.service
    }

    /// Returns the incarnation of the target node, a number that increases each time the node starts.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.reference.incarnation
    }

    /// Returns the key, if the reference points to an entity.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.reference.key()
    }

    /// Returns whether the reference points to a callback.
    #[must_use]
    pub fn is_callback(&self) -> bool {
        matches!(self.reference.referent, Referent::Callback(_))
    }

    /// Converts the reference to another client type. The cast is unchecked: the service verifies each
    /// method's signature when it is called.
    #[must_use]
    pub fn cast<D>(&self) -> Remote<D> {
        Remote { reference: Arc::clone(&self.reference), client: PhantomData }
    }
}

// === impl Remote ===

impl<C> Clone for Remote<C> {
    fn clone(&self) -> Self {
        self.cast()
    }
}

impl<C> PartialEq for Remote<C> {
    fn eq(&self, other: &Self) -> bool {
        self.reference == other.reference
    }
}

impl<C> Eq for Remote<C> {}

impl<C> PartialOrd for Remote<C> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<C> Ord for Remote<C> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.reference.cmp(&other.reference)
    }
}

impl<C> Hash for Remote<C> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.reference.hash(state);
    }
}

impl<C> fmt::Display for Remote<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reference.write(f, true)
    }
}

impl<C> fmt::Debug for Remote<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Remote(")?;
        self.reference.write(f, false)?;
        f.write_str(")")
    }
}

impl<C> FromStr for Remote<C> {
    type Err = ParseRemoteError;

    fn from_str(text: &str) -> Result<Self, ParseRemoteError> {
        text.parse().map(Self::new)
    }
}

impl<C> Serialize for Remote<C> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de, C> Deserialize<'de> for Remote<C> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(TextVisitor).map(Self::new)
    }
}

// === impl TextVisitor ===

impl de::Visitor<'_> for TextVisitor {
    type Value = Reference;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the text of a reference to a service, an entity or a callback")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Reference, E> {
        text.parse().map_err(E::custom)
    }
}
