//! Encodes a gob stream.

use super::{GoType, GoTypes, TypeId};

/// A value being written. A struct is a sequence of [fields](Self::field), terminated by a zero.
#[derive(Default)]
pub(in crate::protocols::gopherpipe) struct Writer(pub(in crate::protocols::gopherpipe) Vec<u8>);

/// Encodes a stream with these type definitions and a value of type `ty`.
pub(in crate::protocols::gopherpipe) fn encode(types: &GoTypes, ty: TypeId, value: &[u8]) -> Vec<u8> {
    let mut stream = Writer::default();
    for (id, defined) in &types.0 {
        stream.bytes(&definition(*id, defined).0);
    }
    let mut head = Writer::default();
    head.int(ty.0);
    if !matches!(types.get(ty), Ok(GoType::Struct { .. })) {
        head.uint(0);
    }
    stream.count(head.0.len() + value.len());
    [&stream.0, &head.0, value].concat()
}

/// Writes Go's `wireType`.
fn definition(id: TypeId, ty: &GoType) -> Writer {
    let (kind, name, numbers, fields) = match ty {
        GoType::Array { item, length } => (0, "", [item.0, *length], &[][..]),
        GoType::Slice { item } => (1, "", [item.0, 0], &[][..]),
        GoType::Struct { name, fields } => (2, name.as_str(), [0, 0], &fields[..]),
        GoType::Map { key, value } => (3, "", [key.0, value.0], &[][..]),
        _ => unreachable!("a response defines only arrays, slices, structs and maps"),
    };
    let (mut message, mut next) = (Writer::default(), 0);
    message.int(-id.0);
    message.field(&mut 0, kind);
    message.field(&mut next, 0).name_and_id(name, id);
    for (field, number) in (1..).zip(numbers).filter(|(_, number)| *number != 0) {
        message.field(&mut next, field).int(number);
    }
    if !fields.is_empty() {
        message.field(&mut next, 1).count(fields.len());
        fields.iter().for_each(|field| message.name_and_id(&field.name, field.ty));
    }
    message.0.extend([0, 0]);
    message
}

// === impl Writer ===

impl Writer {
    pub(in crate::protocols::gopherpipe) fn uint(&mut self, number: u64) {
        let bytes = number.to_be_bytes();
        if number < 0x80 {
            return self.0.push(bytes[7]);
        }
        let zeros = u8::try_from(number.leading_zeros() / 8).expect("a number has 8 bytes");
        self.0.push((8 - zeros).wrapping_neg());
        self.0.extend_from_slice(&bytes[zeros.into()..]);
    }

    pub(in crate::protocols::gopherpipe) fn int(&mut self, number: i64) {
        self.uint(((number << 1) ^ (number >> 63)).cast_unsigned());
    }

    pub(in crate::protocols::gopherpipe) fn float(&mut self, number: f64) {
        self.uint(number.to_bits().swap_bytes());
    }

    pub(in crate::protocols::gopherpipe) fn count(&mut self, count: usize) {
        self.uint(count as u64);
    }

    pub(in crate::protocols::gopherpipe) fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    /// Starts the struct field `number`. `next` is the previous field's number plus one, initially 0.
    pub(in crate::protocols::gopherpipe) fn field(&mut self, next: &mut usize, number: usize) -> &mut Self {
        self.count(number + 1 - std::mem::replace(next, number + 1));
        self
    }

    fn name_and_id(&mut self, name: &str, id: TypeId) {
        let mut next = 0;
        if !name.is_empty() {
            self.field(&mut next, 0).bytes(name.as_bytes());
        }
        self.field(&mut next, 1).int(id.0);
        self.uint(0);
    }
}
