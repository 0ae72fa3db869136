//! Writes values as MessagePack directly into a buffer.

use std::any::type_name;

use rmp::{
    Marker,
    encode::{self, ByteBuf},
};
use serde::{
    Serialize, Serializer,
    ser::{
        SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
        SerializeTupleStruct, SerializeTupleVariant,
    },
};

use crate::codec::{
    EncodeError, MessagePackForm,
    depth::{self, Depth, Level, TOO_DEEP},
    extension::{I128, OCTETS, SOMES, U128},
    octet::OnlyOctet,
};

type WriteResult = Result<(), EncodeError>;

/// The marker of `nil`.
const NIL: u8 = 0xc0;
/// The marker of an extension with two bytes.
const FIXEXT_2: u8 = 0xd5;

/// A MessagePack encoder. It owns its output buffer, so that the buffer need not move for each value.
#[derive(Debug)]
pub(crate) struct Encoder {
    out: ByteBuf,
    form: MessagePackForm,
    /// Whether the next value is the arguments of a call, which are written without their names.
    is_arguments: bool,
    depth: Depth,
    /// The name of the type that contained a 128-bit ("wide") integer, if any. Empty if the name is not
    /// known.
    wide: Option<&'static str>,
}

impl Encoder {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let (out, form) = (ByteBuf::with_capacity(bytes), MessagePackForm::Plain);
        Self { out, form, is_arguments: false, depth: Depth::default(), wide: None }
    }

    /// The output written so far.
    #[inline]
    pub(crate) fn bytes(&mut self) -> &mut Vec<u8> {
        self.out.as_mut_vec()
    }

    /// Writes the shortest form of an integer. With spare capacity, small ones need no further call.
    fn put_unsigned(&mut self, value: u64) {
        let ([low, high, ..], out) = (value.to_le_bytes(), self.out.as_mut_vec());
        let has_room = out.capacity() - out.len() >= 3;
        match value {
            0..0x80 if has_room => out.extend_from_slice(&[low]),
            0x80..0x100 if has_room => out.extend_from_slice(&[Marker::U8.to_u8(), low]),
            0x100..0x1_0000 if has_room => out.extend_from_slice(&[Marker::U16.to_u8(), high, low]),
            _ => {
                let Ok(_) = encode::write_uint(&mut self.out, value);
            }
        }
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.out.into_vec()
    }

    /// Appends one value. If the value contains a 128-bit integer, returns the name of the type that encloses
    /// the integer, or an empty string if that name is not known.
    #[inline]
    pub(super) fn append<T: Serialize + ?Sized>(
        &mut self,
        value: &T,
        form: MessagePackForm,
        is_arguments: bool,
    ) -> Result<Option<&'static str>, EncodeError> {
        (self.form, self.is_arguments, self.depth, self.wide) = (form, is_arguments, Depth::default(), None);
        value.serialize(&mut *self).map(|()| self.wide)
    }

    #[inline]
    fn enter(&mut self, level: Level) -> WriteResult {
        if self.depth.enter(level) { Ok(()) } else { Err(EncodeError(TOO_DEEP.into())) }
    }

    /// Writes the content of a container.
    #[inline]
    fn write_element<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        if self.depth.is_stack_check_due() {
            return depth::with_enough_stack(|| value.serialize(self));
        }
        value.serialize(self)
    }

    /// Writes the content of an option, a newtype or a variant.
    #[inline]
    fn write_wrapped<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        self.enter(Level::Wrapper)?;
        self.write_element(value)?;
        self.depth.leave(Level::Wrapper);
        Ok(())
    }

    #[inline]
    fn text(&mut self, text: &str) -> WriteResult {
        if let Ok(short_length @ ..32) = u8::try_from(text.len()) {
            self.out.as_mut_vec().push(Marker::FixStr(short_length).to_u8());
        } else {
            let Ok(_) = encode::write_str_len(&mut self.out, length(text.len())?);
        }
        self.out.as_mut_vec().extend_from_slice(text.as_bytes());
        Ok(())
    }

    #[inline]
    fn array(&mut self, elements: usize) -> WriteResult {
        if let Ok(short_length @ ..16) = u8::try_from(elements) {
            self.out.as_mut_vec().push(Marker::FixArray(short_length).to_u8());
            return Ok(());
        }
        let elements = length(elements)?;
        let Ok(_) = encode::write_array_len(&mut self.out, elements);
        Ok(())
    }

    #[inline]
    fn map(&mut self, entries: usize) -> WriteResult {
        if let Ok(short_length @ ..16) = u8::try_from(entries) {
            self.out.as_mut_vec().push(Marker::FixMap(short_length).to_u8());
            return Ok(());
        }
        let entries = length(entries)?;
        let Ok(_) = encode::write_map_len(&mut self.out, entries);
        Ok(())
    }

    /// Writes the header of a byte string.
    fn bytes_header(&mut self, bytes: usize) -> WriteResult {
        let Ok(_) = encode::write_bin_len(&mut self.out, length(bytes)?);
        Ok(())
    }

    /// Writes the start of `{variant: …}`.
    #[inline]
    fn variant(&mut self, variant: &str) -> WriteResult {
        self.map(1)?;
        self.text(variant)
    }

    #[inline]
    fn extension(&mut self, kind: i8, bytes: usize) -> WriteResult {
        let bytes = length(bytes)?;
        let Ok(_) = encode::write_ext_meta(&mut self.out, bytes, kind);
        Ok(())
    }

    /// Writes a 128-bit integer. `kind` is its extension type, which only the exact form uses.
    fn wide(&mut self, kind: i8, bytes: [u8; 16]) -> WriteResult {
        match self.form {
            MessagePackForm::Exact => self.extension(kind, bytes.len())?,
            MessagePackForm::Plain => self.bytes_header(bytes.len())?,
        }
        self.out.as_mut_vec().extend_from_slice(&bytes);
        Ok(())
    }

    /// Marks the bytes written since `start` as the content of a `Some`, if they encode an empty value. A
    /// plain `nil` would be read as `None`.
    #[inline]
    fn wrap_in_some(&mut self, start: usize) {
        let written = &mut self.out.as_mut_vec()[start..];
        if let [NIL] = written {
            self.out.as_mut_vec().truncate(start);
            self.out.as_mut_vec().extend_from_slice(&[FIXEXT_2, SOMES.to_be_bytes()[0], 0, 1]);
        } else if let [FIXEXT_2, kind, count @ ..] = written
            && *kind == SOMES.to_be_bytes()[0]
            && let Ok(count) = <&mut [u8; 2]>::try_from(count)
        {
            // The count cannot overflow, because the depth of a value is limited.
            *count = u16::from_be_bytes(*count).saturating_add(1).to_be_bytes();
        }
    }

    /// Inserts the output of `write` at position `start`.
    fn insert_at(&mut self, start: usize, write: impl FnOnce(&mut Self) -> WriteResult) -> WriteResult {
        let end = self.out.as_slice().len();
        write(self)?;
        let bytes = self.out.as_mut_vec();
        let head = bytes.len() - end;
        bytes[start..].rotate_right(head);
        Ok(())
    }
}

/// Converts a length to the 32 bits that MessagePack allows.
#[inline]
fn length(length: usize) -> Result<u32, EncodeError> {
    u32::try_from(length).map_err(|_too_long| EncodeError("the value is longer than 4 GiB".into()))
}

/// The error for a `Serialize` implementation that declared the wrong length.
#[cold]
fn wrong_length(declared: usize, count: usize) -> EncodeError {
    EncodeError(format!("its `Serialize` declared {declared} elements, but wrote {count}").into())
}

/// A sequence being written, which may turn out to contain only `u8`.
#[derive(Debug)]
pub(crate) struct Sequence<'a> {
    to: &'a mut Encoder,
    /// The offset in the output at which the sequence begins.
    start: usize,
    length: Option<usize>,
    elements: ElementKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElementKind {
    /// No element yet.
    Unknown,
    /// Only `u8` elements so far. Holds the offset of the first element in the output.
    Octets(usize),
    /// Elements of any type, and their number.
    Any(usize),
}

/// A struct, tuple struct or variant being written.
#[derive(Debug)]
pub(crate) struct Fields<'a> {
    to: &'a mut Encoder,
    is_arguments: bool,
}

/// A map being written.
#[derive(Debug)]
pub(crate) struct Entries<'a> {
    to: &'a mut Encoder,
    /// The offset in the output at which the map begins.
    start: usize,
    length: Option<usize>,
    count: usize,
}

impl<'a> Sequence<'a> {
    fn new(to: &'a mut Encoder, length: Option<usize>) -> Result<Self, EncodeError> {
        to.enter(Level::Container)?;
        let start = to.out.as_slice().len();
        let elements = match length {
            Some(length) if to.form == MessagePackForm::Plain => {
                to.array(length)?;
                ElementKind::Any(0)
            }
            Some(_) => ElementKind::Unknown,
            None => ElementKind::Any(0),
        };
        Ok(Self { to, start, length, elements })
    }

    #[inline]
    fn put<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        match self.elements {
            ElementKind::Any(count) => {
                self.elements = ElementKind::Any(count + 1);
                return self.to.write_element(value);
            }
            ElementKind::Octets(first) => {
                if let Ok(octet) = value.serialize(OnlyOctet) {
                    self.to.out.as_mut_vec().push(octet);
                    return Ok(());
                }
                self.rewrite_as_array(first)?;
            }
            ElementKind::Unknown => {
                let length = self.length.unwrap_or_default();
                if let Ok(octet) = value.serialize(OnlyOctet) {
                    self.to.extension(OCTETS, length)?;
                    let bytes = self.to.out.as_mut_vec();
                    self.elements = ElementKind::Octets(bytes.len());
                    bytes.push(octet);
                    return Ok(());
                }
                self.to.array(length)?;
                self.elements = ElementKind::Any(1);
            }
        }
        self.to.write_element(value)
    }

    /// Rewrites the `u8` elements written so far as a normal array, because an element of another type
    /// follows. `first` is the offset of the first `u8` in the output.
    #[cold]
    fn rewrite_as_array(&mut self, first: usize) -> WriteResult {
        let octets = self.to.out.as_mut_vec().split_off(first);
        self.to.out.as_mut_vec().truncate(self.start);
        self.to.array(self.length.unwrap_or_default())?;
        self.elements = ElementKind::Any(octets.len() + 1);
        octets.iter().try_for_each(|octet| octet.serialize(&mut *self.to))
    }

    fn finish(self) -> WriteResult {
        let Self { to, start, length, elements } = self;
        to.depth.leave(Level::Container);
        let count = match elements {
            ElementKind::Unknown => 0,
            ElementKind::Octets(first) => to.out.as_slice().len() - first,
            ElementKind::Any(count) => count,
        };
        match length {
            None => to.insert_at(start, |to| to.array(count)),
            Some(length) if length != count => Err(wrong_length(length, count)),
            Some(_) if elements == ElementKind::Unknown => to.array(0),
            Some(_) => Ok(()),
        }
    }
}

impl<'a> Fields<'a> {
    #[inline]
    fn new(to: &'a mut Encoder) -> Result<Self, EncodeError> {
        let is_arguments = std::mem::take(&mut to.is_arguments);
        to.enter(Level::Container)?;
        Ok(Self { to, is_arguments })
    }

    #[inline]
    fn put<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        if !self.is_arguments {
            return self.to.write_element(value);
        }
        let before = self.to.wide.take();
        self.to.write_element(value)?;
        self.to.wide = match (before, self.to.wide) {
            // Track the name of the argument type that contains a 128-bit integer, because such a type may
            // fail to decode. A bare `i128` or `u128` argument always decodes, so it does not replace the
            // type name that was recorded for an earlier argument.
            (Some(before), Some(_)) if ["i128", "u128"].contains(&type_name::<T>()) => Some(before),
            (_, Some(_)) => Some(type_name::<T>()),
            (before, None) => before,
        };
        Ok(())
    }

    #[inline]
    fn put_named<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> WriteResult {
        self.to.text(name)?;
        self.to.write_element(value)
    }

    #[inline]
    fn finish(self) -> WriteResult {
        self.to.depth.leave(Level::Container);
        Ok(())
    }
}

// === impl Serializer ===

/// Implements the methods for narrow integers with the method for a wide one.
macro_rules! widen {
    ($($method:ident($narrow:ty)),+ => $wide:ident) => {$(
        #[inline]
        fn $method(self, value: $narrow) -> WriteResult {
            self.$wide(value.into())
        }
    )+};
}

impl<'a> Serializer for &'a mut Encoder {
    type Ok = ();
    type Error = EncodeError;
    type SerializeSeq = Sequence<'a>;
    type SerializeTuple = Sequence<'a>;
    type SerializeTupleStruct = Fields<'a>;
    type SerializeTupleVariant = Fields<'a>;
    type SerializeMap = Entries<'a>;
    type SerializeStruct = Fields<'a>;
    type SerializeStructVariant = Fields<'a>;

    /// Returns `true` for the exact form, because serde's buffers for `untagged`, `tag` and `flatten` always
    /// claim to be human-readable when decoding.
    #[inline]
    fn is_human_readable(&self) -> bool {
        self.form == MessagePackForm::Exact && !self.is_arguments
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> WriteResult {
        let Ok(()) = encode::write_bool(&mut self.out, value);
        Ok(())
    }

    widen!(serialize_i8(i8), serialize_i16(i16), serialize_i32(i32) => serialize_i64);
    widen!(serialize_u8(u8), serialize_u16(u16), serialize_u32(u32) => serialize_u64);

    #[inline]
    fn serialize_i64(self, value: i64) -> WriteResult {
        let Ok(_) = encode::write_sint(&mut self.out, value);
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> WriteResult {
        self.wide = Some("");
        match (self.form, i64::try_from(value), u64::try_from(value)) {
            (MessagePackForm::Exact, Ok(value), _) => self.serialize_i64(value),
            (MessagePackForm::Exact, _, Ok(value)) => self.serialize_u64(value),
            _ => self.wide(if value < 0 { I128 } else { U128 }, value.to_be_bytes()),
        }
    }

    #[inline]
    fn serialize_u64(self, value: u64) -> WriteResult {
        self.put_unsigned(value);
        Ok(())
    }

    fn serialize_u128(self, value: u128) -> WriteResult {
        self.wide = Some("");
        match (self.form, u64::try_from(value)) {
            (MessagePackForm::Exact, Ok(value)) => self.serialize_u64(value),
            _ => self.wide(U128, value.to_be_bytes()),
        }
    }

    #[inline]
    fn serialize_f32(self, value: f32) -> WriteResult {
        let Ok(()) = encode::write_f32(&mut self.out, value);
        Ok(())
    }

    #[inline]
    fn serialize_f64(self, value: f64) -> WriteResult {
        let Ok(()) = encode::write_f64(&mut self.out, value);
        Ok(())
    }

    fn serialize_char(self, value: char) -> WriteResult {
        self.text(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> WriteResult {
        self.text(value)
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> WriteResult {
        if let Ok(short) = u8::try_from(value.len()) {
            self.out.as_mut_vec().extend_from_slice(&[Marker::Bin8.to_u8(), short]);
        } else {
            self.bytes_header(value.len())?;
        }
        self.out.as_mut_vec().extend_from_slice(value);
        Ok(())
    }

    #[inline]
    fn serialize_none(self) -> WriteResult {
        self.serialize_unit()
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> WriteResult {
        let start = self.out.as_slice().len();
        self.write_wrapped(value)?;
        if self.form == MessagePackForm::Exact {
            self.wrap_in_some(start);
        }
        Ok(())
    }

    #[inline]
    fn serialize_unit(self) -> WriteResult {
        let Ok(()) = encode::write_nil(&mut self.out);
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> WriteResult {
        match self.form {
            MessagePackForm::Exact => self.serialize_unit(),
            MessagePackForm::Plain => self.array(0),
        }
    }

    #[inline]
    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> WriteResult {
        self.text(variant)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> WriteResult {
        self.write_wrapped(value)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> WriteResult {
        self.variant(variant)?;
        self.write_wrapped(value)
    }

    #[inline]
    fn serialize_seq(self, length: Option<usize>) -> Result<Sequence<'a>, EncodeError> {
        Sequence::new(self, length)
    }

    #[inline]
    fn serialize_tuple(self, length: usize) -> Result<Sequence<'a>, EncodeError> {
        Sequence::new(self, Some(length))
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Fields<'a>, EncodeError> {
        self.array(length)?;
        Fields::new(self)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Fields<'a>, EncodeError> {
        self.variant(variant)?;
        self.array(length)?;
        Fields::new(self)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Entries<'a>, EncodeError> {
        self.enter(Level::Container)?;
        let start = self.out.as_slice().len();
        if let Some(length) = length {
            self.map(length)?;
        }
        Ok(Entries { to: self, start, length, count: 0 })
    }

    #[inline]
    fn serialize_struct(self, _: &'static str, length: usize) -> Result<Fields<'a>, EncodeError> {
        self.map(length)?;
        Fields::new(self)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Fields<'a>, EncodeError> {
        self.variant(variant)?;
        self.map(length)?;
        Fields::new(self)
    }
}

/// Implements one of serde's traits for compound values, which differ only in their names.
macro_rules! compound {
    ($trait:ident for $type:ident: $method:ident($($name:ident)?) => $put:ident) => {
        impl $trait for $type<'_> {
            type Ok = ();
            type Error = EncodeError;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> WriteResult {
                self.$put($($name,)? value)
            }

            #[inline]
            fn end(self) -> WriteResult {
                self.finish()
            }
        }
    };
}

compound!(SerializeSeq for Sequence: serialize_element() => put);
compound!(SerializeTuple for Sequence: serialize_element() => put);
compound!(SerializeTupleStruct for Fields: serialize_field() => put);
compound!(SerializeTupleVariant for Fields: serialize_field() => put);
compound!(SerializeStruct for Fields: serialize_field(name) => put_named);
compound!(SerializeStructVariant for Fields: serialize_field(name) => put_named);

// === impl Entries ===

impl SerializeMap for Entries<'_> {
    type Ok = ();
    type Error = EncodeError;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> WriteResult {
        self.count += 1;
        self.to.write_element(key)
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        self.to.write_element(value)
    }

    #[inline]
    fn end(self) -> WriteResult {
        self.to.depth.leave(Level::Container);
        match self.length {
            None => self.to.insert_at(self.start, |to| to.map(self.count)),
            Some(length) if length != self.count => Err(wrong_length(length, self.count)),
            Some(_) => Ok(()),
        }
    }
}
