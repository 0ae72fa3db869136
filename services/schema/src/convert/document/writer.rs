//! Writes values in a self-describing format, with serde's representations of enums.

use super::{Document, Kind, Syntax, Token};
use crate::{
    convert::{
        error::{Done, ValueError},
        integer::BigInteger,
        limits::{Limits, untyped_members},
        writer::{Container, MapKey, Member, Scalar, Writer},
    },
    types::{Integer, Tagging, Type},
};

/// A [`Writer`] for the format `S`.
pub(in crate::convert) struct DocumentWriter<S> {
    pub(in crate::convert) syntax: S,
    pub(in crate::convert) bytes: Vec<u8>,
}

/// A container that is being written.
pub(in crate::convert) struct Open {
    /// `None` if the container is represented by its content alone.
    kind: Option<Kind>,
    start: usize,
    count: usize,
}

impl<S: Syntax> DocumentWriter<S> {
    fn begin(&mut self, kind: Option<Kind>) -> Open {
        let start = self.bytes.len();
        self.bytes.extend(kind.map(|_| 0_u8));
        Open { kind, start, count: 0 }
    }

    /// Starts an object with its first key.
    fn begin_with_key(&mut self, key: &str) -> Open {
        let open = self.begin(Some(Kind::Object));
        self.syntax.member(0, Some(MapKey::Text(key)), &mut self.bytes);
        Open { count: 1, ..open }
    }

    fn name(&mut self, name: &str) {
        self.syntax.scalar(Scalar::Text(name.into()), &mut self.bytes).expect("each format has strings");
    }

    fn begin_tagged(&mut self, tag: &str, variant: &str) -> Open {
        let open = self.begin_with_key(tag);
        self.name(variant);
        open
    }
}

impl<S: Syntax> Writer for DocumentWriter<S> {
    type Place = ();
    type Open = Open;

    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    fn scalar(&mut self, (): (), value: Scalar<'_>) -> Done {
        self.syntax.scalar(value, &mut self.bytes)
    }

    fn expanded_bytes(&self, value: &Scalar<'_>) -> usize {
        self.syntax.expanded_bytes(value)
    }

    fn open(&mut self, (): (), container: Container<'_>) -> Open {
        match container {
            Container::Some => self.begin(None),
            Container::List(..) | Container::Tuple => self.begin(Some(Kind::Array)),
            Container::Map(_) | Container::Record { tag: None, .. } => self.begin(Some(Kind::Object)),
            Container::Record { tag: Some((tag, variant)), .. } => self.begin_tagged(tag, variant),
            Container::Variant { tagging, variant, .. } => match (tagging, &variant.payload) {
                (Tagging::External, Some(_)) => self.begin_with_key(&variant.name),
                // The payload's record writes an internal tag.
                (Tagging::Internal { .. } | Tagging::Untagged, Some(_)) => self.begin(None),
                (Tagging::Internal { tag }, None) => self.begin_tagged(tag, &variant.name),
                (Tagging::External | Tagging::Untagged, None) => {
                    self.name(&variant.name);
                    self.begin(None)
                }
            },
        }
    }

    fn member(
        &mut self,
        open: &mut Open,
        member: Member<'_>,
        _: &Type,
        value: &mut dyn FnMut(&mut Self, ()) -> Done,
    ) -> Done {
        let key = match member {
            Member::Payload => return value(self, ()),
            Member::Item(_) => None,
            Member::Entry(key) => Some(key),
            Member::Field(_, field) => Some(MapKey::Text(&field.name)),
        };
        self.syntax.member(open.count, key, &mut self.bytes);
        open.count += 1;
        value(self, ())
    }

    fn close(&mut self, Open { kind, start, count }: Open) -> Done {
        if let Some(kind) = kind {
            self.syntax.close(kind, start, count, &mut self.bytes);
        }
        Ok(())
    }
}

/// Copies a value that has no type to another format. `depth` is 0 for the outermost value.
pub(in crate::convert) fn transcode<'d, D: Document<'d>>(
    input: D,
    syntax: impl Syntax,
    limits: Option<&Limits>,
    depth: usize,
    out: &mut Vec<u8>,
) -> Done {
    let check = |value: &Scalar<'_>, out: &[u8]| {
        let Some(limits) = limits else { return Ok(()) };
        limits.check_size(out)?;
        limits.check_expansion(out.len(), value, |it| syntax.expanded_bytes(it))
    };
    let scalar = match input.token()? {
        Token::Null => Scalar::Unit,
        Token::Bool(value) => Scalar::Bool(value),
        Token::Digits(digits) => number(digits)?,
        Token::Integer(value) => integer(value),
        Token::Float(number) => Scalar::Float(number, None),
        Token::Double(number) => Scalar::Double(number, super::json::non_finite(number).map(Into::into)),
        Token::Text(text) => Scalar::Text(text),
        Token::Bytes(bytes) => Scalar::Bytes(bytes.into()),
        Token::Container => {
            let (kind, depth, start, mut count) = (input.kind(), untyped_members(depth)?, out.len(), 0);
            out.push(0);
            input.for_each(&mut |key, member| {
                check(&Scalar::Text(key.into()), out)?;
                syntax.member(count, (kind == Kind::Object).then_some(MapKey::Text(key)), out);
                count += 1;
                transcode(member, syntax, limits, depth, out)
            })?;
            syntax.close(kind, start, count, out);
            return Ok(());
        }
    };
    check(&scalar, out)?;
    syntax.scalar(scalar, out)
}

/// Reads a JSON number as an integer if it is written as one and has at most 64 bits.
fn number(digits: &str) -> Result<Scalar<'static>, ValueError> {
    if let Some(value) = BigInteger::from_digits(digits).filter(|value| value.is_within(Integer::ANY_64_BITS))
    {
        return Ok(integer(value));
    }
    let number = digits.parse::<f64>().ok().filter(|number| number.is_finite());
    number
        .map(|number| Scalar::Double(number, None))
        .ok_or_else(|| ValueError::new("a number is out of range"))
}

/// An integer that has no type. It is wide unless a JavaScript number represents it exactly.
pub(super) fn integer(value: BigInteger) -> Scalar<'static> {
    let wide = Integer::of(128, value.is_negative());
    Scalar::Integer(value, if value.is_within(Integer::SAFE) { Integer::SAFE } else { wide })
}
