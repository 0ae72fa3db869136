//! The target of a [`Remote`](super::Remote), and its string form: `SERVICE@NODE.INCARNATION`, followed by
//! `/KEY` for an entity or by `#ID` for a callback.

use std::{fmt, str::FromStr};

use super::service_name::wrong_name;

/// Maximum length of a call's key. A call with a longer or an empty key is *not sent: bad arguments*.
pub(crate) const KEY_BYTES_MAX: usize = 256;
/// The lengths of a node id and a callback id, in characters.
const NODE_CHARACTERS: usize = 26;
const CALLBACK_CHARACTERS: usize = 32;

/// An endpoint in one incarnation of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) service: String,
    /// The node id as a string, because the id type requires the `node` feature.
    pub(crate) node: String,
    pub(crate) incarnation: u64,
    pub(crate) referent: Referent,
}

/// The target of a reference within its node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Referent {
    Service,
    /// The entity with this key.
    Key(String),
    Callback(CallbackId),
}

/// The id of a callback. Knowing it is enough to address the callback, so `Debug` hides it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct CallbackId(pub(crate) u128);

/// An error parsing a [`Remote`](crate::Remote) from a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseRemoteError {
    /// The string lacks the `@` or the `.`.
    #[error("a reference has the form SERVICE@NODE.INCARNATION, and may end with /KEY or #CALLBACK")]
    Form,
    /// The service name is invalid.
    #[error("a reference begins with the name of a service: up to 100 letters, digits, `_` and `.`")]
    Service,
    /// The id of the node is malformed.
    #[error("the node of a reference is an id: 26 characters of a-z and 2-7")]
    Node,
    /// The incarnation is malformed.
    #[error("the incarnation of a reference is a number of 64 bits, without a sign or leading zeros")]
    Incarnation,
    /// The key is empty or too long.
    #[error("the key of a reference has 1 to 256 bytes")]
    Key,
    /// The id of the callback is malformed.
    #[error("the callback of a reference is 32 characters of 0-9 and a-f")]
    Callback,
}

impl Reference {
    pub(crate) fn key(&self) -> Option<&str> {
        match &self.referent {
            Referent::Key(key) => Some(key),
            Referent::Service | Referent::Callback(_) => None,
        }
    }

    /// Writes the string form. If `is_exact` is false, the output is for logs: a callback's id is hidden, and
    /// a key is escaped.
    pub(crate) fn write(&self, f: &mut fmt::Formatter<'_>, is_exact: bool) -> fmt::Result {
        write!(f, "{}@{}.{}", self.service, self.node, self.incarnation)?;
        match &self.referent {
            Referent::Service => Ok(()),
            Referent::Key(key) if is_exact => write!(f, "/{key}"),
            Referent::Key(key) => write!(f, "/{}", key.escape_debug()),
            Referent::Callback(CallbackId(id)) if is_exact => write!(f, "#{id:032x}"),
            Referent::Callback(_) => f.write_str("#…"),
        }
    }
}

// === impl Reference, CallbackId ===

/// Only the canonical form parses, so programs in other languages can compare references as strings.
impl FromStr for Reference {
    type Err = ParseRemoteError;

    fn from_str(text: &str) -> Result<Self, ParseRemoteError> {
        let (service, rest) = text.split_once('@').ok_or(ParseRemoteError::Form)?;
        let (node, rest) = rest.split_once('.').ok_or(ParseRemoteError::Form)?;
        let (incarnation, rest) = rest.split_at(rest.find(['/', '#']).unwrap_or(rest.len()));
        // `wrong_name` returns an error message if the name is invalid.
        if wrong_name(service).is_some() {
            return Err(ParseRemoteError::Service);
        }
        if !is_node_id(node) {
            return Err(ParseRemoteError::Node);
        }
        let number = incarnation.parse::<u64>().ok().filter(|number| number.to_string() == incarnation);
        let incarnation = number.ok_or(ParseRemoteError::Incarnation)?;
        let referent = match rest.split_at_checked(1) {
            None => Referent::Service,
            Some(("/", key)) if (1..=KEY_BYTES_MAX).contains(&key.len()) => Referent::Key(key.to_owned()),
            Some(("/", _)) => return Err(ParseRemoteError::Key),
            Some((_, id)) => Referent::Callback(callback_id(id).ok_or(ParseRemoteError::Callback)?),
        };
        Ok(Self { service: service.to_owned(), node: node.to_owned(), incarnation, referent })
    }
}

impl fmt::Debug for CallbackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallbackId")
    }
}

/// Whether a string is 16 bytes in base32. The last character holds three data bits and two zero bits.
fn is_node_id(text: &str) -> bool {
    text.len() == NODE_CHARACTERS
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7'))
        && text.ends_with(['a', 'e', 'i', 'm', 'q', 'u', 'y', '4'])
}

fn callback_id(text: &str) -> Option<CallbackId> {
    let is_canonical = text.len() == CALLBACK_CHARACTERS
        && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u128::from_str_radix(text, 16).ok().filter(|_| is_canonical).map(CallbackId)
}
