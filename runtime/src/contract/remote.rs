//! A reference to a service, an entity or a callback, as a value in a message.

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

/// A reference to one service, entity or callback, in one life of its node. `C` is the client that calls it:
/// `Remote<ChatClient>`.
///
/// A reference is a value. It can be an argument, an answer or an item of a stream, and every node of the mesh that
/// gets it can make a client of it. Calls of that client never go to another endpoint, or to a later life of the
/// node. When the life is over they fail as *not executed*, with [`Reason::Stale`](crate::Reason::Stale).
///
/// A reference keeps nothing alive, and gives no rights: the policies of the service judge each caller. In every
/// codec it is the text that `Display` writes. `Debug` leaves out the id of a callback, and so suits logs.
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

/// Reads a reference from a text.
struct TextVisitor;

impl<C> Remote<C> {
    pub(crate) fn new(reference: Reference) -> Self {
        Self { reference: Arc::new(reference), client: PhantomData }
    }

    #[cfg(feature = "node")]
    pub(crate) fn reference(&self) -> &Reference {
        &self.reference
    }

    /// The name of the service. A callback has the name of its server.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.reference.service
    }

    /// The life of the node that is meant: a number that grows with each start of the node.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.reference.incarnation
    }

    /// The key that all calls are for, if the reference means an entity.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.reference.key()
    }

    /// Whether the reference means a callback.
    #[must_use]
    pub fn is_callback(&self) -> bool {
        matches!(self.reference.referent, Referent::Callback(_))
    }

    /// The same reference for another client. Nothing is checked here: the service compares each method with its
    /// own when it is called.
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
