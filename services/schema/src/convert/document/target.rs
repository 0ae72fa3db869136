//! The output of a conversion from or to a worker, which never changes a value that it cannot represent.

use super::{Kind, Syntax, json::JsonSyntax, messagepack::MessagePackSyntax};
use crate::convert::{
    error::{Done, ValueError},
    writer::{MapKey, Scalar},
};

/// A mesh codec, or the format of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::convert) enum Target {
    /// serde's JSON. A float that is not finite is an error instead of null.
    Json,
    MessagePack(MessagePackSyntax),
}

impl Syntax for Target {
    fn scalar(self, value: Scalar<'_>, out: &mut Vec<u8>) -> Done {
        match (self, value) {
            (Self::MessagePack(syntax), value) => syntax.scalar(value, out),
            (Self::Json, Scalar::Float(number, _)) if !number.is_finite() => Err(not_in_json(number.into())),
            (Self::Json, Scalar::Double(number, _)) if !number.is_finite() => Err(not_in_json(number)),
            (Self::Json, value) => JsonSyntax::Serde.scalar(value, out),
        }
    }

    fn expanded_bytes(self, value: &Scalar<'_>) -> usize {
        if self == Self::Json { JsonSyntax::Serde.expanded_bytes(value) } else { 0 }
    }

    fn member(self, index: usize, key: Option<MapKey<'_>>, out: &mut Vec<u8>) {
        match self {
            Self::Json => JsonSyntax::Serde.member(index, key, out),
            Self::MessagePack(syntax) => syntax.member(index, key, out),
        }
    }

    fn close(self, kind: Kind, start: usize, count: usize, out: &mut Vec<u8>) {
        match self {
            Self::Json => JsonSyntax::Serde.close(kind, start, count, out),
            Self::MessagePack(syntax) => syntax.close(kind, start, count, out),
        }
    }
}

fn not_in_json(number: f64) -> ValueError {
    ValueError::new(format!("expected a finite number, found {number}, which a call in JSON cannot carry"))
}
