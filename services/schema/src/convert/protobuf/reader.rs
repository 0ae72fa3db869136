//! Reads a message according to a Rust contract's types.
//!
//! Protobuf's rules hold: fields come in any order, the last scalar wins, messages are merged, lists
//! may be packed or not, and unknown fields are skipped. A required field that is absent is zero.

use std::borrow::Cow;

use prost::encoding::WireType;

use super::{
    value::{self, Numbers},
    wire::{Fields, Occurrences},
};
use crate::{
    convert::{
        document::json::into_text,
        error::{Done, ValueError, check_characters, check_finite, excerpt, names},
        integer::{BigInteger, out_of_range},
        limits::Limits,
        walk::{Content, Context, Reader},
        writer::{MapKey, Member, Scalar},
    },
    protobuf::{ARGUMENTS, MAP_KEY, MAP_VALUE, WRAPPED, is_message, is_packed},
    types::{Integer, Key, Record, Tagging, Type, Variant},
};

/// One value in a message.
#[derive(Clone, Copy)]
pub(in crate::convert) struct Input<'d> {
    occurrences: Occurrences<'d>,
    /// Whether the position allows only a single value, as a list item does. An option, list or map in such a
    /// position is wrapped in a message.
    is_single: bool,
}

impl<'d> Input<'d> {
    /// Finds `content` in a message. `envelope` is the number of the field that holds it, if it is wrapped.
    pub(in crate::convert) fn of(
        cx: &Context<'d>,
        content: Content<'d>,
        envelope: Option<u32>,
        message: &'d [u8],
    ) -> Result<Self, ValueError> {
        let whole = Self::single(Occurrences::of_message(message));
        match (envelope, content) {
            (Some(number), _) => match whole.field(cx, number)?.occurrences {
                Occurrences::None if number == ARGUMENTS => {
                    Err(ValueError::new("the first message of the stream must have `arguments`"))
                }
                Occurrences::None => Err(ValueError::new("each message after the first must have `item`")),
                occurrences => Ok(Self::single(occurrences)),
            },
            (None, Content::Value(ty)) if !is_message(ty, cx.types) => whole.field(cx, WRAPPED),
            (None, _) => Ok(whole),
        }
    }

    const fn single(occurrences: Occurrences<'d>) -> Self {
        Self { occurrences, is_single: true }
    }

    const fn any_number(occurrences: Occurrences<'d>) -> Self {
        Self { occurrences, is_single: false }
    }

    /// Reads the value as a message.
    fn fields(self, cx: &Context<'d>, is_known: impl Fn(u32) -> bool) -> Result<Fields<'d>, ValueError> {
        let message: &'d [u8] = match self.occurrences.merged(cx.limits)? {
            Cow::Borrowed(message) => message,
            Cow::Owned(merged) => cx.arena.alloc_slice_copy(&merged),
        };
        Fields::of(message, cx.limits, is_known)
    }

    fn field(self, cx: &Context<'d>, number: u32) -> Result<Self, ValueError> {
        Ok(Self::any_number(self.fields(cx, |found| found == number)?.get(number)))
    }

    /// The occurrences of an option, list or map.
    fn unwrapped(self, cx: &Context<'d>) -> Result<Occurrences<'d>, ValueError> {
        Ok(if self.is_single { self.field(cx, WRAPPED)?.occurrences } else { self.occurrences })
    }

    /// Runs `read` with the occurrences of a list or map. A wrapping message counts as a nesting level.
    fn repeated(self, cx: &Context<'d>, read: impl FnOnce(Occurrences<'d>) -> Done) -> Done {
        let occurrences = self.unwrapped(cx)?;
        if self.is_single { cx.limits.nested(|| read(occurrences)) } else { read(occurrences) }
    }
}

impl<'d> Reader<'d> for Input<'d> {
    fn scalar(self, cx: &Context<'d>, ty: &Type) -> Result<Scalar<'d>, ValueError> {
        let (input, limits) = (self.occurrences, cx.limits);
        Ok(match ty {
            Type::Unit => self.fields(cx, |_| false).map(|_| Scalar::Unit)?,
            Type::Bool => Scalar::Bool(input.varint(limits)? != 0),
            Type::Integer(range) => Scalar::Integer(integer(*range, input, limits)?, *range),
            Type::Float => {
                let number = f32::from_bits(input.fixed32(limits)?);
                check_finite(number.into()).map(|()| Scalar::Float(number, None))?
            }
            Type::Double => {
                let number = f64::from_bits(input.fixed64(limits)?);
                check_finite(number).map(|()| Scalar::Double(number, None))?
            }
            Type::String(text) => {
                let value = input.string(limits)?;
                check_characters(text, value).map(|()| Scalar::Text(value.into()))?
            }
            Type::Bytes => Scalar::Bytes(input.bytes(limits)?.into()),
            _ => {
                let mut json = Vec::new();
                value::to_json(input, Numbers::Exact, limits, &mut json)?;
                Scalar::Json(into_text(json))
            }
        })
    }

    fn constant(self, cx: &Context<'d>, variants: &'d [Variant]) -> Result<Scalar<'d>, ValueError> {
        let number = self.occurrences.varint(cx.limits)?;
        let variant = variants.iter().find(|variant| u64::from(variant.number) == number);
        variant.map(Scalar::Constant).ok_or_else(|| no_variant(variants))
    }

    fn option(self, cx: &Context<'d>) -> Result<Option<Self>, ValueError> {
        let occurrences = self.unwrapped(cx)?;
        Ok((!occurrences.is_empty()).then_some(Self::single(occurrences)))
    }

    fn list(self, cx: &Context<'d>, item: &Type, each: &mut dyn FnMut(Self) -> Done) -> Done {
        let packed = is_packed(item, cx.types).then_some(match item {
            Type::Float => WireType::ThirtyTwoBit,
            Type::Double => WireType::SixtyFourBit,
            _ => WireType::Varint,
        });
        self.repeated(cx, |list| list.items(packed, cx.limits, &mut |item| each(Self::single(item))))
    }

    fn tuple(self, cx: &Context<'d>, length: usize, each: &mut dyn FnMut(Self) -> Done) -> Done {
        let fields = self.fields(cx, |number| number as usize <= length)?;
        cx.limits
            .nested(|| (1..).take(length).try_for_each(|number| each(Self::any_number(fields.get(number)))))
    }

    fn map(self, cx: &Context<'d>, key: Key, each: &mut dyn FnMut(MapKey<'_>, Self) -> Done) -> Done {
        self.repeated(cx, |entries| {
            entries.items(None, cx.limits, &mut |entry| {
                let fields =
                    Self::single(entry).fields(cx, |number| matches!(number, MAP_KEY | MAP_VALUE))?;
                let key = match key {
                    Key::String => MapKey::Text(fields.get(MAP_KEY).string(cx.limits)?),
                    Key::Integer(range) => MapKey::Integer(integer(range, fields.get(MAP_KEY), cx.limits)?),
                };
                each(key, Self::single(fields.get(MAP_VALUE)))
            })
        })
    }

    fn record(
        self,
        cx: &Context<'d>,
        record: &Record,
        _: Option<&str>,
        each: &mut dyn FnMut(Member<'_>, Self) -> Done,
    ) -> Done {
        let fields = self.fields(cx, |number| record.fields.iter().any(|field| field.number == number))?;
        cx.limits.nested(|| {
            for (index, field) in record.fields.iter().enumerate() {
                let occurrences = fields.get(field.number);
                if field.required || !occurrences.is_empty() {
                    each(Member::Field(index, field), Self::any_number(occurrences))?;
                }
            }
            Ok(())
        })
    }

    fn union(
        self,
        cx: &Context<'d>,
        _: &Tagging,
        variants: &[Variant],
        each: &mut dyn FnMut(usize, Self) -> Done,
    ) -> Done {
        let index_of = |number| variants.iter().position(|variant| variant.number == number);
        let fields = self.fields(cx, |number| index_of(number).is_some())?;
        let chosen =
            fields.last_of(fields.numbers()).and_then(|(number, payload)| Some((index_of(number)?, payload)));
        let (index, payload) = chosen.ok_or_else(|| no_variant(variants))?;
        let (variant, payload) = (&variants[index], Self::single(payload));
        let read = cx.limits.nested(|| {
            if variant.payload.is_none() {
                payload.scalar(cx, &Type::Unit)?;
            }
            each(index, payload)
        });
        read.map_err(|error| error.within(&variant.name))
    }
}

fn integer(range: Integer, input: Occurrences<'_>, limits: &Limits) -> Result<BigInteger, ValueError> {
    let parsed = match (range.bits, range.signed) {
        (128, _) => match input.string(limits)? {
            "" => BigInteger::from(0_u64),
            digits => BigInteger::from_digits(digits)
                .ok_or_else(|| out_of_range(range, format_args!("{:?}", excerpt(digits))))?,
        },
        (33.., true) => input.varint(limits)?.cast_signed().into(),
        (_, true) => {
            // Sign-extend, because some encoders write a negative `int32` with only 32 bits.
            let bits = input.varint(limits)?;
            u32::try_from(bits).map_or_else(|_| bits.cast_signed(), |bits| bits.cast_signed().into()).into()
        }
        (_, false) => input.varint(limits)?.into(),
    };
    if parsed.is_within(range) { Ok(parsed) } else { Err(out_of_range(range, parsed)) }
}

fn no_variant(variants: &[Variant]) -> ValueError {
    let names = names(variants.iter().map(|variant| &variant.name));
    ValueError::new(format!("no known variant is set; set one of {names}"))
}
