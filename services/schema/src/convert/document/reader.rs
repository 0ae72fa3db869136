//! Reads a self-describing format according to a contract's types.

use std::{borrow::Cow, sync::LazyLock};

use data_encoding::{BASE64, Encoding};

use super::{Document, Kind, Target, Token};
use crate::{
    convert::{
        error::{
            Done, ValueError, check_characters, check_finite, excerpt, given_twice, missing, misspelled,
            names,
        },
        integer::{BigInteger, out_of_range},
        walk::{Context, Dialect, Fit, Reader},
        writer::{MapKey, Member, Scalar},
    },
    types::{Field, Integer, Key, Record, Tagging, Text, Type, Variant},
};

/// The work charged for a variant that does not match, in addition to the bytes it reads.
const FAILED_VARIANT_WORK: usize = 32;
/// The largest `f32`, as written in JSON.
pub(crate) const FLOAT_LIMIT: f64 = 3.402_823_5e38;
/// Maximum fields of a record that is read without an allocation.
const INLINE_FIELDS_MAX: usize = 64;
/// The key of the object that stands for a function in qtalk.
const FUNCTION_KEY: &str = "$fnptr";

/// A base64 decoder that ignores the unused bits of the last character, as the pattern in the JSON Schema
/// does.
static LENIENT_BASE64: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = BASE64.specification();
    specification.check_trailing_bits = false;
    specification.encoding().expect("base64 is valid without the check")
});

type Each<'f, D> = &'f mut dyn FnMut(&str, D) -> Done;

impl<'d, D: Document<'d>> Reader<'d> for D {
    fn scalar(self, cx: &Context<'d>, ty: &Type) -> Result<Scalar<'d>, ValueError> {
        cx.limits.spend(self.size())?;
        match ty {
            Type::Unit if self.kind() == Kind::Null => Ok(Scalar::Unit),
            Type::Unit if is_unit_struct(self, cx) => Ok(Scalar::Unit),
            Type::Unit => Err(self.expected("null")),
            Type::Bool => match self.token()? {
                Token::Bool(value) => Ok(Scalar::Bool(value)),
                _ => Err(self.expected("true or false")),
            },
            Type::Integer(range) => integer(self, cx, *range).map(|value| Scalar::Integer(value, *range)),
            Type::Float | Type::Double => float(self, cx, *ty == Type::Float),
            Type::String(text) => string(self, cx, text).map(Scalar::Text),
            Type::Bytes => bytes(self, cx).map(Scalar::Bytes),
            _ => self.json(Some(cx.limits)).map(Scalar::Json),
        }
    }

    fn untyped(self, cx: &Context<'d>, target: Target, out: &mut Vec<u8>) -> Done {
        cx.limits.spend(self.size())?;
        self.copy(target, cx.limits, out)
    }

    fn constant(self, cx: &Context<'d>, variants: &'d [Variant]) -> Result<Scalar<'d>, ValueError> {
        // Protobuf writes a number for a constant that is not in the contract.
        if cx.dialect == Dialect::Mapped && self.kind() == Kind::Other {
            return self.json(None).map(Scalar::Json);
        }
        Ok(Scalar::Constant(&variants[variant_by_name(self, cx, variants)?]))
    }

    fn option(self, _: &Context<'d>) -> Result<Option<Self>, ValueError> {
        Ok((self.kind() != Kind::Null).then_some(self))
    }

    fn list(self, cx: &Context<'d>, _: &Type, each: &mut dyn FnMut(Self) -> Done) -> Done {
        if is_nil(self, cx) { Ok(()) } else { items(self, cx, each) }
    }

    fn tuple(self, cx: &Context<'d>, _: usize, each: &mut dyn FnMut(Self) -> Done) -> Done {
        items(self, cx, each)
    }

    fn map(self, cx: &Context<'d>, key: Key, each: &mut dyn FnMut(MapKey<'_>, Self) -> Done) -> Done {
        if is_nil(self, cx) {
            return Ok(());
        }
        entries(self, cx, &mut |name, value| {
            let Key::Integer(range) = key else { return each(MapKey::Text(name), value) };
            match BigInteger::from_digits(name).filter(|number| number.is_within(range)) {
                Some(number) => each(MapKey::Integer(number), value),
                None => Err(out_of_range(range, format_args!("the key {:?}", excerpt(name)))),
            }
        })
    }

    fn record(
        self,
        cx: &Context<'d>,
        record: &Record,
        tag: Option<&str>,
        each: &mut dyn FnMut(Member<'_>, Self) -> Done,
    ) -> Done {
        let fields = &record.fields;
        if self.kind() == Kind::Array && cx.positional.is_some_and(|it| std::ptr::eq(it, record)) {
            return positional(self, cx, fields, each);
        }
        let (mut inline, mut next) = ([false; INLINE_FIELDS_MAX], 0);
        let seen = if fields.len() <= INLINE_FIELDS_MAX {
            &mut inline[..]
        } else {
            &mut vec![false; fields.len()][..]
        };
        entries(self, cx, &mut |name, value| {
            // Start the search after the previous field, because fields usually arrive in declaration order.
            match (next..fields.len()).chain(0..next).find(|index| fields[*index].name == name) {
                Some(index) if seen[index] => Err(given_twice(name)),
                Some(index) => {
                    (seen[index], next) = (true, index + 1);
                    each(Member::Field(index, &fields[index]), value)
                }
                None if tag == Some(name) => Ok(()),
                None if cx.dialect == Dialect::Mapped => each(Member::Entry(MapKey::Text(name)), value),
                None => check_unknown_field(self, cx, record, name),
            }
        })?;
        let is_needed =
            |field: &Field| if cx.dialect.checks_fields() { field.required } else { field.always_sent };
        match fields.iter().zip(seen).find(|(field, seen)| !**seen && is_needed(field)) {
            Some((field, _)) => Err(missing(&field.name)),
            None => Ok(()),
        }
    }

    fn union(
        self,
        cx: &Context<'d>,
        tagging: &Tagging,
        variants: &[Variant],
        each: &mut dyn FnMut(usize, Self) -> Done,
    ) -> Done {
        match tagging {
            Tagging::Untagged => cx.limits.nested(|| untagged(self, cx, variants, each)),
            Tagging::Internal { tag } => {
                let name = self.member(tag, cx.limits)?.ok_or_else(|| missing(tag))?;
                each(variant_by_name(name, cx, variants).map_err(|error| error.within(tag))?, self)
            }
            Tagging::External if self.kind() == Kind::Text => {
                let index = variant_by_name(self, cx, variants)?;
                match &variants[index] {
                    Variant { name, payload: Some(_), .. } => {
                        Err(self.expected(format_args!("{{{name:?}: …}}")))
                    }
                    Variant { payload: None, .. } => each(index, self),
                }
            }
            Tagging::External => external(self, cx, variants, each),
        }
    }
}

/// Reads arguments in the order of the parameters. Nil omits an optional parameter whose type has no null.
fn positional<'d, D: Document<'d>>(
    input: D,
    cx: &Context<'d>,
    parameters: &[Field],
    each: &mut dyn FnMut(Member<'_>, D) -> Done,
) -> Done {
    let mut rest = parameters.iter().enumerate();
    items(input, cx, &mut |value| match rest.next() {
        Some((_, it)) if value.kind() == Kind::Null && !it.required && !it.ty.takes_null() => Ok(()),
        Some((index, parameter)) => each(Member::Field(index, parameter), value),
        None => Err(ValueError::new(format!("expected at most {} arguments, found more", parameters.len()))),
    })?;
    rest.find(|(_, parameter)| parameter.required).map_or(Ok(()), |(_, it)| Err(missing(&it.name)))
}

/// Whether the value is the empty array that the codec `msgpack` has for a unit struct.
fn is_unit_struct<'d>(input: impl Document<'d>, cx: &Context<'d>) -> bool {
    let is_for_worker = cx.dialect.is_serde() && cx.target.is_some();
    is_for_worker && cx.fit.get() == Fit::Loose && input.kind() == Kind::Array && input.size() == 1
}

/// Whether the value is the null that Go writes for an empty slice or map.
fn is_nil<'d>(input: impl Document<'d>, cx: &Context<'d>) -> bool {
    cx.dialect == Dialect::Go && input.kind() == Kind::Null
}

fn items<'d, D: Document<'d>>(input: D, cx: &Context<'d>, each: &mut dyn FnMut(D) -> Done) -> Done {
    // `msgpack-exact` packs every sequence of `u8`, also a set or a tuple.
    let is_packed = cx.dialect.is_serde() && input.kind() == Kind::Bytes;
    let kind = if is_packed { Kind::Bytes } else { Kind::Array };
    cx.limits.nested(|| input.members(kind, cx.limits, &mut |_, item| each(item)))
}

fn entries<'d, D: Document<'d>>(input: D, cx: &Context<'d>, each: Each<'_, D>) -> Done {
    cx.limits.nested(|| input.members(Kind::Object, cx.limits, each))
}

fn integer<'d>(input: impl Document<'d>, cx: &Context<'d>, range: Integer) -> Result<BigInteger, ValueError> {
    let range = if cx.dialect.is_client() { range } else { range.unrestricted() };
    let token = input.token()?;
    let parsed = match (&token, cx.dialect) {
        (token, _) if cx.fit.get() == Fit::SameNumbers && is_float(token) => None,
        // A caller's value may come from a worker that did not know its type.
        (Token::Text(digits), Dialect::Worker | Dialect::Caller { is_typed: true }) if range.bits > 64 => {
            BigInteger::from_digits(digits)
        }
        (Token::Text(digits), Dialect::Client | Dialect::Go | Dialect::Mapped) if range.is_wide() => {
            BigInteger::from_digits(digits)
        }
        (Token::Double(number), Dialect::Worker) => BigInteger::from_exact_float(*number),
        (Token::Float(number), Dialect::Worker) => BigInteger::from_exact_float((*number).into()),
        // The codec `msgpack` has 16 bytes for a 128-bit integer.
        (Token::Bytes(bytes), dialect) if dialect.is_serde() && range.bits > 64 => {
            let bits = <[u8; 16]>::try_from(*bytes).ok().map(u128::from_be_bytes);
            bits.map(|bits| if range.signed { bits.cast_signed().into() } else { bits.into() })
        }
        (token, _) => token.integer(),
    };
    let parsed =
        parsed.filter(|parsed| parsed.is_within(range)).ok_or_else(|| out_of_range(range, input.found()))?;
    // Most clients have already rounded such a number.
    let may_be_rounded = matches!(token, Token::Digits(_) | Token::Double(_));
    if cx.dialect.is_client() && may_be_rounded && !parsed.is_within(Integer::ANY_64_BITS) {
        return Err(ValueError::new("write an integer of more than 64 bits as a string"));
    }
    Ok(parsed)
}

/// Whether the token is a number that is written as a float.
fn is_float(token: &Token<'_>) -> bool {
    match token {
        Token::Digits(digits) => digits.contains(['.', 'e', 'E']),
        token => matches!(token, Token::Float(_) | Token::Double(_)),
    }
}

/// Reads a binary number as a float in a conversion from or to a worker. `None` if the general rules apply.
#[expect(clippy::cast_possible_truncation, reason = "the number is in range, and is rounded on purpose")]
fn worker_float(token: &Token<'_>, dialect: Dialect, is_single: bool) -> Option<Scalar<'static>> {
    let number = match *token {
        Token::Float(number) if is_single || !number.is_finite() => number.into(),
        Token::Double(number) => number,
        // Keep an integer for types such as `serde_json::Number`. serde reads it as any float.
        Token::Integer(value) if dialect == Dialect::Worker && !is_single => {
            return value
                .is_within(Integer::ANY_64_BITS)
                .then_some(Scalar::Integer(value, Integer::ANY_64_BITS));
        }
        Token::Integer(value) => value.to_float(),
        _ => return None,
    };
    if !is_single {
        return Some(Scalar::Double(number, None));
    }
    (!number.is_finite() || number.abs() <= FLOAT_LIMIT).then_some(Scalar::Float(number as f32, None))
}

fn float<'d>(input: impl Document<'d>, cx: &Context<'d>, is_single: bool) -> Result<Scalar<'d>, ValueError> {
    #[expect(clippy::cast_possible_truncation, reason = "used only for values that are not finite")]
    let not_finite = |number: f64, json| {
        if is_single { Scalar::Float(number as f32, json) } else { Scalar::Double(number, json) }
    };
    let token = input.token()?;
    if cx.fit.get() == Fit::SameNumbers && !is_float(&token) {
        return Err(input.expected("a float"));
    }
    if cx.target.is_some()
        && let Some(scalar) = worker_float(&token, cx.dialect, is_single)
    {
        return Ok(scalar);
    }
    let digits = match (token, cx.dialect) {
        (Token::Float(number), Dialect::Serde) if is_single => return Ok(Scalar::Float(number, None)),
        (Token::Float(number), Dialect::Serde) if !number.is_finite() => {
            return Ok(not_finite(number.into(), None));
        }
        (Token::Double(number), dialect) if !number.is_finite() => {
            if dialect.is_client() {
                check_finite(number)?;
            }
            return Ok(not_finite(number, None));
        }
        (Token::Double(number), _) if !is_single => return Ok(Scalar::Double(number, None)),
        // serde's JSON has `null` for a float that is not finite, and Protobuf's has its name.
        (Token::Null, Dialect::Serde) if cx.target.is_some() => {
            return Err(ValueError::new("expected a number, found null, as JSON has for NaN and infinities"));
        }
        (Token::Null, Dialect::Serde) => return Ok(not_finite(f64::NAN, None)),
        (Token::Text(name), Dialect::Mapped) if let Ok(number) = name.parse() => {
            return Ok(not_finite(number, Some(input.json(None)?)));
        }
        (token, _) => token.digits().ok_or_else(|| input.expected("a number"))?,
    };
    let limit = if is_single { FLOAT_LIMIT } else { f64::MAX };
    match digits.parse::<f64>() {
        // Parse an `f32` from the digits, because rounding twice can give a different result.
        Ok(number) if number.abs() <= limit && is_single => {
            Ok(Scalar::Float(digits.parse().unwrap_or(f32::NAN), Some(digits)))
        }
        Ok(number) if number.abs() <= limit => Ok(Scalar::Double(number, Some(digits))),
        _ => Err(input.expected(format_args!("a number from -{limit:e} to {limit:e}"))),
    }
}

fn string<'d>(input: impl Document<'d>, cx: &Context<'d>, text: &Text) -> Result<Cow<'d, str>, ValueError> {
    if let (Some(functions), Some(contract), Kind::Object) =
        (cx.functions, text.remote_contract(), input.kind())
        && let Some(id) = input.member(FUNCTION_KEY, cx.limits)?
    {
        return Ok(functions(contract, &id.text()?).into());
    }
    let value = input.text()?;
    if cx.dialect.is_client() {
        check_characters(text, &value)?;
    }
    Ok(value)
}

fn bytes<'d>(input: impl Document<'d>, cx: &Context<'d>) -> Result<Cow<'d, [u8]>, ValueError> {
    let decoded = match (input.token()?, cx.dialect) {
        (Token::Bytes(bytes), _) => return Ok(bytes.into()),
        (_, Dialect::Worker) => return Err(input.expected("bytes")),
        // serde reads a string as the bytes of its UTF-8.
        (Token::Text(text), Dialect::Caller { .. }) if cx.fit.get() == Fit::Loose => {
            return Ok(text.into_owned().into_bytes().into());
        }
        (_, Dialect::Serde | Dialect::Caller { .. }) => {
            return input.octets().map(Cow::Owned).ok_or_else(|| input.expected("an array of bytes"));
        }
        (Token::Null, Dialect::Go) => Some(Vec::new()),
        // Reject padding in the middle, because data-encoding would accept concatenated padded strings.
        (Token::Text(text), _) if !text.trim_end_matches('=').contains('=') => {
            LENIENT_BASE64.decode(text.as_bytes()).ok()
        }
        _ => None,
    };
    decoded.map(Cow::Owned).ok_or_else(|| input.expected("a string in base64 with padding"))
}

/// Decides whether a key of `input` that the record does not declare may be ignored.
fn check_unknown_field<'d>(input: impl Document<'d>, cx: &Context<'d>, record: &Record, key: &str) -> Done {
    let names = || record.fields.iter().map(|field| &field.name);
    if cx.dialect.checks_spelling()
        && let Some(meant) = misspelled(key, names())
        && !input.has_any_key(&[meant.as_str()], cx.limits)?
    {
        cx.is_misspelled.set(true);
    } else if cx.fit.get() == Fit::Loose && !(record.closed && cx.dialect.checks_fields()) {
        return Ok(());
    }
    Err(ValueError::unknown_field(key, names()))
}

/// Returns the index of the variant whose name is the string `input`.
fn variant_by_name<'d>(
    input: impl Document<'d>,
    cx: &Context<'d>,
    variants: &[Variant],
) -> Result<usize, ValueError> {
    if input.kind() != Kind::Text {
        return Err(input.expected(format_args!("one of {}", names(variants.iter().map(|it| &it.name)))));
    }
    cx.limits.spend(input.size())?;
    variant_index(variants, &input.text()?)
}

fn variant_index(variants: &[Variant], name: &str) -> Result<usize, ValueError> {
    let index = variants.iter().position(|variant| variant.name == name);
    index.ok_or_else(|| ValueError::unknown_variant(name, variants.iter().map(|variant| &variant.name)))
}

/// Reads an object whose only key names the variant.
fn external<'d, D: Document<'d>>(
    input: D,
    cx: &Context<'d>,
    variants: &[Variant],
    each: &mut dyn FnMut(usize, D) -> Done,
) -> Done {
    let mut count = 0;
    entries(input, cx, &mut |name, payload| {
        count += 1;
        if count > 1 {
            return Ok(());
        }
        let index = variant_index(variants, name)?;
        if variants[index].payload.is_none() {
            return Err(input.expected(format_args!("{name:?}")));
        }
        each(index, payload).map_err(|error| error.within(name))
    })?;
    if count == 1 { Ok(()) } else { Err(ValueError::new(format!("expected one variant, found {count}"))) }
}

/// Tries the variants in order.
fn untagged<'d, D: Document<'d>>(
    input: D,
    cx: &Context<'d>,
    variants: &[Variant],
    each: &mut dyn FnMut(usize, D) -> Done,
) -> Done {
    let outer = cx.fit.get();
    // Except for external clients, first look for a variant that declares every field of the input, so that
    // none is dropped. A worker also tells 1 from 1.0.
    let passes: &[Fit] = match cx.target {
        Some(_) => &[Fit::SameNumbers, Fit::AllFields, Fit::Loose],
        None if cx.dialect.is_client() => &[outer],
        None => &[Fit::AllFields, Fit::Loose],
    };
    let mut misspelling = None;
    for fit in passes.iter().copied().filter(|fit| *fit <= outer) {
        for index in 0..variants.len() {
            // After a misspelled key, accept only a variant that declares it. Others would ignore the key.
            cx.fit.set(if misspelling.is_some() { fit.min(Fit::AllFields) } else { fit });
            let result = each(index, input);
            cx.fit.set(outer);
            let is_misspelled = cx.is_misspelled.take();
            let Err(error) = result else { return Ok(()) };
            misspelling = misspelling.or_else(|| is_misspelled.then_some(error));
            cx.limits.spend(FAILED_VARIANT_WORK)?;
        }
    }
    cx.is_misspelled.set(misspelling.is_some());
    Err(misspelling.unwrap_or_else(|| {
        let types = names(variants.iter().map(|variant| &variant.name));
        input.expected(format_args!("a value of one of the types {types}"))
    }))
}
