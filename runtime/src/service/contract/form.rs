//! [`Form`]: the functions that encode and decode a type, as a value that can be passed on. Code
//! that has a form needs no serde bounds.
//!
//! A contract checks once per type that serde supports the type. The compiler therefore reports an
//! unsupported type only once, where the contract names the type, and not again in the generated code.

use std::any::TypeId;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    call::{Reason, stream::Receiver, uncaught},
    codec::{BadArguments, Codec, EncodeError, Role},
    wire::items::{self, Incoming, Outgoing, verbatim},
};

/// The functions that encode and decode values of `T`.
pub struct Form<T: 'static>(&'static FormTable<T>);

/// Encodes a value into a shared buffer, and passes the bytes to a function.
type Write<T> = fn(Codec, &T, &mut dyn FnMut(&[u8])) -> Result<(), EncodeError>;

struct FormTable<T> {
    write: Write<T>,
    bytes: fn(Codec, &T) -> Result<Vec<u8>, EncodeError>,
    read: fn(Codec, &[u8]) -> Result<T, BadArguments>,
}

/// The functions that encode and decode streams of `T`.
pub struct StreamForm<T: 'static>(&'static StreamTable<T>);

/// Both ends of a stream whose items arrive as bytes: the byte input, and the receiver of decoded values.
type StreamEnds<T> = (Incoming, Receiver<T>);

struct StreamTable<T> {
    outgoing: fn(Receiver<T>, Codec, usize) -> Box<dyn Outgoing>,
    incoming: fn(Codec, Reason) -> StreamEnds<T>,
}

/// The form of a type that serde supports.
#[must_use]
pub const fn form<T: Serialize + DeserializeOwned + 'static>() -> Form<T> {
    Form(&FormTable {
        write: |codec, value, consume| codec.encode_in_scratch(value, Role::Value, consume),
        bytes: Codec::encode_value,
        read: Codec::decode,
    })
}

/// The form of a stream whose items serde supports.
#[must_use]
pub const fn stream_form<T: Serialize + DeserializeOwned + Send + 'static>() -> StreamForm<T> {
    StreamForm(&StreamTable { outgoing: items::outgoing, incoming: items::incoming })
}

impl Form<Bytes> {
    /// The form of a value that is already encoded in the call's codec.
    pub(crate) const VERBATIM: Self = Self(&FormTable {
        write: |_codec, value, consume| {
            consume(value);
            Ok(())
        },
        bytes: |_codec, value| Ok(value.to_vec()),
        read: |_codec, bytes| Ok(Bytes::copy_from_slice(bytes)),
    });
}

impl<T: 'static> Form<T> {
    /// Encodes a value, and passes the bytes to `consume`.
    ///
    /// # Errors
    /// The codec cannot encode the value.
    pub(crate) fn write(
        self,
        codec: Codec,
        value: &T,
        consume: &mut dyn FnMut(&[u8]),
    ) -> Result<(), EncodeError> {
        (self.0.write)(codec, value, consume)
    }

    /// Encodes a value.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub(crate) fn bytes(self, codec: Codec, value: &T) -> Result<Vec<u8>, EncodeError> {
        (self.0.bytes)(codec, value)
    }

    /// Applies [`uncaught::check_value`] to the error of the current handler.
    #[cold]
    pub(crate) fn check_for_uncaught(self, error: &T) {
        uncaught::check_value(const { TypeId::of::<T>() }, &|| self.bytes(Codec::Exact, error).is_ok());
    }

    /// Decodes a value.
    ///
    /// # Errors
    /// The bytes are not a valid value of the type.
    pub(crate) fn read(self, codec: Codec, bytes: &[u8]) -> Result<T, BadArguments> {
        (self.0.read)(codec, bytes)
    }

    /// Decodes a value in [`Codec::Exact`], and encodes it again. Returns `None` if either fails.
    pub(crate) fn reencode(self, bytes: &[u8]) -> Option<Bytes> {
        let value = self.read(Codec::Exact, bytes).ok()?;
        self.bytes(Codec::Exact, &value).ok().map(Bytes::from)
    }
}

impl StreamForm<Bytes> {
    /// The form of items that are already encoded in the call's codec.
    pub(crate) const VERBATIM: Self = Self(&StreamTable {
        outgoing: |items, _codec, limit| verbatim::outgoing(items, limit),
        incoming: |_codec, unreadable| verbatim::incoming(unreadable),
    });
}

impl<T: 'static> StreamForm<T> {
    /// Encodes the items of `receiver`. Each may have `limit` bytes at most.
    pub(crate) fn outgoing(self, receiver: Receiver<T>, codec: Codec, limit: usize) -> Box<dyn Outgoing> {
        (self.0.outgoing)(receiver, codec, limit)
    }

    /// A stream whose items arrive as bytes. An item that cannot be decoded ends the stream with
    /// the reason `unreadable`.
    pub(crate) fn incoming(self, codec: Codec, unreadable: Reason) -> StreamEnds<T> {
        (self.0.incoming)(codec, unreadable)
    }
}

// === impl Form, StreamForm ===

impl<T: 'static> Clone for Form<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: 'static> Copy for Form<T> {}

impl<T: 'static> Clone for StreamForm<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: 'static> Copy for StreamForm<T> {}

impl_debug!(Form<T: 'static>);

impl_debug!(StreamForm<T: 'static>);
