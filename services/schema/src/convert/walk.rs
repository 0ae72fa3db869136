//! The typed walk: follows a type, takes each part of a value from a [`Reader`], and passes it to a
//! [`Writer`].

use std::cell::Cell;

use bumpalo::Bump;

use super::{
    document::{Syntax as _, Target},
    error::{Done, ValueError, check_items},
    limits::Limits,
    writer::{Container, MapKey, Member, Scalar, Writer},
};
use crate::types::{Key, Length, Record, Shape, Tagging, Type, Types, Variant};

/// One value in the input. Each method reads it as one kind of type, and calls `each` for its members.
pub(super) trait Reader<'d>: Copy {
    /// Reads a value whose type has no members, and is not an enum.
    fn scalar(self, cx: &Context<'d>, ty: &Type) -> Result<Scalar<'d>, ValueError>;

    /// Appends a value that has no type to `out`.
    fn untyped(self, cx: &Context<'d>, target: Target, out: &mut Vec<u8>) -> Done {
        target.scalar(self.scalar(cx, &Type::Any)?, out)
    }

    /// Reads a variant of an enum without payloads.
    fn constant(self, cx: &Context<'d>, variants: &'d [Variant]) -> Result<Scalar<'d>, ValueError>;

    fn option(self, cx: &Context<'d>) -> Result<Option<Self>, ValueError>;

    fn list(self, cx: &Context<'d>, item: &Type, each: &mut dyn FnMut(Self) -> Done) -> Done;

    /// Calls `each` for the items of a tuple that should have `length` of them.
    fn tuple(self, cx: &Context<'d>, length: usize, each: &mut dyn FnMut(Self) -> Done) -> Done;

    fn map(self, cx: &Context<'d>, key: Key, each: &mut dyn FnMut(MapKey<'_>, Self) -> Done) -> Done;

    /// Calls `each` for the fields of a record. `tag` is the key to skip in an internally tagged variant.
    fn record(
        self,
        cx: &Context<'d>,
        record: &Record,
        tag: Option<&str>,
        each: &mut dyn FnMut(Member<'_>, Self) -> Done,
    ) -> Done;

    /// Calls `each` with the index of the variant, and its payload. For an untagged enum, `each` may be
    /// called with one variant after another until it succeeds.
    fn union(
        self,
        cx: &Context<'d>,
        tagging: &Tagging,
        variants: &[Variant],
        each: &mut dyn FnMut(usize, Self) -> Done,
    ) -> Done;
}

/// The author of the input, which determines its conventions and the checks that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// An external client. Declared ranges and lengths are checked.
    Client,
    /// Like `Client`, but null also stands for an empty list, map or byte string, as Go writes them.
    Go,
    /// Like `Client`, but floats need not be finite, and neither bytes nor 64-bit integers are strings.
    Worker,
    /// serde. Declared ranges and lengths are left to the service.
    Serde,
    /// Like `Serde`, for a request that a worker serves. Its fields are checked as a Rust service would.
    Caller {
        /// Whether a key that resembles a field comes from another version of the type, and is no misspelling.
        is_typed: bool,
    },
    /// Protobuf's JSON mapping, as this crate writes it.
    Mapped,
}

/// The value of one part of a call.
#[derive(Clone, Copy)]
pub(super) enum Content<'d> {
    Parameters(&'d Record),
    Value(&'d Type),
}

/// Returns the reference that stands for a caller's function, given a contract's name and the function's id.
pub(super) type Functions<'d> = &'d dyn Fn(&str, &str) -> String;

/// The state of one walk.
pub(super) struct Context<'d> {
    pub(super) types: &'d Types,
    pub(super) limits: &'d Limits,
    /// Holds the Protobuf messages that are merged from several occurrences.
    pub(super) arena: &'d Bump,
    pub(super) dialect: Dialect,
    /// Set when a client's key is rejected as a misspelling of an absent field.
    pub(super) is_misspelled: Cell<bool>,
    /// How closely the input has to match the variant of an untagged enum that is being tried.
    pub(super) fit: Cell<Fit>,
    pub(super) functions: Option<Functions<'d>>,
    /// The syntax of the output, in a conversion from or to a worker. Values without a type are then copied
    /// directly, because JSON would lose their bytes, their integer keys and NaN.
    pub(super) target: Option<Target>,
    /// The parameters, if the arguments may be an array.
    pub(super) positional: Option<&'d Record>,
}

/// How closely a value has to match its type, from the closest to the loosest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    /// Like `AllFields`, and integers and floats do not stand for each other.
    SameNumbers,
    /// All records reject unknown fields.
    AllFields,
    Loose,
}

/// One value: its position in the input, and its place in the output.
#[derive(Clone, Copy)]
struct Step<'d, R, P> {
    cx: &'d Context<'d>,
    input: R,
    place: P,
}

// === impl Dialect ===

impl Dialect {
    pub(super) fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::Go | Self::Worker)
    }

    pub(super) fn is_serde(self) -> bool {
        matches!(self, Self::Serde | Self::Caller { .. })
    }

    /// Whether required fields must be present, and closed records reject unknown ones.
    pub(super) fn checks_fields(self) -> bool {
        self.is_client() || matches!(self, Self::Caller { .. })
    }

    pub(super) fn checks_spelling(self) -> bool {
        self.is_client() || self == Self::Caller { is_typed: false }
    }
}

// === impl Context ===

impl<'d> Context<'d> {
    pub(super) fn new(types: &'d Types, limits: &'d Limits, arena: &'d Bump, dialect: Dialect) -> Self {
        Self {
            types,
            limits,
            arena,
            dialect,
            is_misspelled: Cell::new(false),
            fit: Cell::new(Fit::Loose),
            functions: None,
            target: None,
            positional: None,
        }
    }

    /// Reads `content` from `input`, and writes it at `place`.
    pub(super) fn walk<R: Reader<'d>, W: Writer>(
        &'d self,
        content: Content<'d>,
        input: R,
        out: &mut W,
        place: W::Place,
    ) -> Done {
        let step = Step { cx: self, input, place };
        match content {
            Content::Parameters(parameters) => step.record("", parameters, None, out)?,
            Content::Value(ty) => step.value(ty, out)?,
        }
        self.limits.check_size(out.buffer())
    }
}

// === impl Step ===

impl<'d, R: Reader<'d>, P: Copy> Step<'d, R, P> {
    fn value<W: Writer<Place = P>>(self, ty: &'d Type, out: &mut W) -> Done {
        let Self { cx, input, place } = self;
        match ty {
            Type::Optional(inner) => self.option(inner, out),
            Type::List(item, length) => self.list(item, *length, out),
            Type::Tuple(items) => self.tuple(items, out),
            Type::Map(key, value) => self.map(*key, value, out),
            Type::Named(name) => {
                match cx.types.shape(ty).expect("each name in a contract has a definition") {
                    Shape::Record(record) => self.record(name, record, None, out),
                    Shape::Enum(variants) => {
                        input.constant(cx, variants).and_then(|it| out.scalar(place, it))
                    }
                    Shape::Union(tagging, variants) => self.union(name, tagging, variants, out),
                }
            }
            Type::Any if let Some(target) = cx.target => input.untyped(cx, target, out.buffer()),
            _ => input.scalar(cx, ty).and_then(|scalar| {
                cx.limits.check_expansion(out.buffer().len(), &scalar, |it| out.expanded_bytes(it))?;
                out.scalar(place, scalar)
            }),
        }?;
        cx.limits.check_size(out.buffer())
    }

    /// Writes this step's input as a member of `open`, and adds the member to the path of an error.
    fn member<W: Writer<Place = P>>(
        self,
        open: &mut W::Open,
        member: Member<'_>,
        ty: &'d Type,
        out: &mut W,
    ) -> Done {
        if let Member::Entry(MapKey::Text(key)) = member {
            let (key, limits) = (Scalar::Text(key.into()), self.cx.limits);
            limits.check_expansion(out.buffer().len(), &key, |it| out.expanded_bytes(it))?;
        }
        let written = out.member(open, member, ty, &mut |out, place| Self { place, ..self }.value(ty, out));
        written.map_err(|error| match member {
            Member::Item(index) => error.at(index),
            Member::Entry(MapKey::Text(key)) => error.within(key),
            Member::Entry(MapKey::Integer(key)) => error.within(&key.to_string()),
            Member::Field(_, field) => error.within(&field.name),
            Member::Payload => error,
        })
    }

    fn option<W: Writer<Place = P>>(self, inner: &'d Type, out: &mut W) -> Done {
        let Some(input) = self.input.option(self.cx)? else { return out.scalar(self.place, Scalar::None) };
        let mut open = out.open(self.place, Container::Some);
        Self { input, ..self }.member(&mut open, Member::Payload, inner, out)?;
        out.close(open)
    }

    fn list<W: Writer<Place = P>>(self, item: &'d Type, length: Length, out: &mut W) -> Done {
        let (mut open, mut count) = (out.open(self.place, Container::List(item, length)), 0);
        self.input.list(self.cx, item, &mut |input| {
            count += 1;
            Self { input, ..self }.member(&mut open, Member::Item(count - 1), item, out)
        })?;
        if self.cx.dialect.is_client() {
            check_items(length, count)?;
        }
        out.close(open)
    }

    fn tuple<W: Writer<Place = P>>(self, items: &'d [Type], out: &mut W) -> Done {
        let (mut open, mut count) = (out.open(self.place, Container::Tuple), 0_usize);
        self.input.tuple(self.cx, items.len(), &mut |input| {
            count += 1;
            let Some(ty) = items.get(count - 1) else { return Ok(()) };
            Self { input, ..self }.member(&mut open, Member::Item(count - 1), ty, out)
        })?;
        check_items(Length { min: items.len() as u64, max: Some(items.len() as u64) }, count)?;
        out.close(open)
    }

    fn map<W: Writer<Place = P>>(self, key: Key, value: &'d Type, out: &mut W) -> Done {
        let mut open = out.open(self.place, Container::Map(key));
        self.input.map(self.cx, key, &mut |key, input| {
            Self { input, ..self }.member(&mut open, Member::Entry(key), value, out)
        })?;
        out.close(open)
    }

    fn record<W: Writer<Place = P>>(
        self,
        name: &str,
        record: &'d Record,
        tag: Option<(&str, &str)>,
        out: &mut W,
    ) -> Done {
        let (mut open, mut deferred) = (out.open(self.place, Container::Record { name, tag }), Vec::new());
        self.input.record(self.cx, record, tag.map(|(key, _)| key), &mut |member, input| {
            let ty = match member {
                Member::Field(index, _) if W::NEEDS_DECLARED_ORDER => {
                    deferred.push((index, input));
                    return Ok(());
                }
                Member::Field(index, _) => &record.fields[index].ty,
                _ => &Type::Any,
            };
            Self { input, ..self }.member(&mut open, member, ty, out)
        })?;
        deferred.sort_by_key(|(index, _)| *index);
        for (index, input) in deferred {
            let field = &record.fields[index];
            Self { input, ..self }.member(&mut open, Member::Field(index, field), &field.ty, out)?;
        }
        out.close(open)
    }

    fn union<W: Writer<Place = P>>(
        self,
        union: &str,
        tagging: &Tagging,
        variants: &'d [Variant],
        out: &mut W,
    ) -> Done {
        let start = out.buffer().len();
        self.input.union(self.cx, tagging, variants, &mut |index, input| {
            out.buffer().truncate(start);
            let (step, variant) = (Self { input, ..self }, &variants[index]);
            let mut open = out.open(self.place, Container::Variant { union, tagging, index, variant });
            match (tagging, &variant.payload) {
                (_, None) => {}
                (Tagging::Internal { tag }, Some(ty @ Type::Named(name)))
                    if let Some(record) = self.cx.types.record(ty) =>
                {
                    let tag = Some((tag.as_str(), variant.name.as_str()));
                    out.member(&mut open, Member::Payload, ty, &mut |out, place| {
                        Self { place, ..step }.record(name, record, tag, out)
                    })?;
                }
                (_, Some(ty)) => step.member(&mut open, Member::Payload, ty, out)?,
            }
            out.close(open)
        })
    }
}
