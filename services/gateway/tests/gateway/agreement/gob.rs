//! Enough of Go's gob to write a [`Value`] and to read a response, without the gateway's code.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64;
use serde_json::{Value as Json, json};

use super::values::{Spelling, Value};

// The ids of Go's predefined types.
const BOOL: i64 = 1;
const INT: i64 = 2;
const UINT: i64 = 3;
const FLOAT: i64 = 4;
const BYTES: i64 = 5;
const STRING: i64 = 6;
const FIRST_FREE: i64 = 65;

/// A type that a stream defines.
#[derive(Clone)]
enum Type {
    Slice(i64),
    Struct(Vec<(String, i64)>),
    Map(i64),
}

/// Writes the stream of a record.
pub(super) fn encode(record: &Value, spelling: Spelling) -> Vec<u8> {
    let mut types = Vec::new();
    let id = define(&[record], &mut types);
    let definitions = types.iter().zip(FIRST_FREE..).map(|(ty, id)| {
        let (kind, rest) = match ty {
            Type::Slice(item) => (2, [vec![1], int(*item)].concat()),
            Type::Map(value) => (4, [vec![1], int(STRING), vec![1], int(*value)].concat()),
            Type::Struct(fields) => {
                let field = |(name, id): &(String, i64)| {
                    [vec![1], counted(name.as_bytes()), vec![1], int(*id), vec![0]]
                };
                (
                    3,
                    [vec![1], uint(fields.len() as u64), fields.iter().flat_map(field).flatten().collect()]
                        .concat(),
                )
            }
        };
        [int(-id), vec![kind, 1, 2], int(id), vec![0], rest, vec![0, 0]].concat()
    });
    let value = [int(id), write(record, id, &types, spelling)].concat();
    definitions.chain([value]).flat_map(|message| counted(&message)).collect()
}

/// Defines the one type of several values. Empty lists and maps have no type, and are omitted as in Go.
fn define(values: &[&Value], types: &mut Vec<Type>) -> i64 {
    let children: Vec<_> = values.iter().flat_map(|value| children(value)).collect();
    let named = |name: &str| children.iter().filter(|it| it.0 == name).map(|it| it.1).collect::<Vec<_>>();
    let ty = match values[0] {
        Value::Bool(_) => return BOOL,
        Value::Int(_) | Value::Signed(_) => return INT,
        Value::Unsigned(_) => return UINT,
        Value::Float(_) => return FLOAT,
        Value::Bytes(_) => return BYTES,
        Value::Text(_) | Value::Enum(_) => return STRING,
        Value::List(_) => Type::Slice(define(&named(""), types)),
        Value::Map(_) => Type::Map(define(&named(""), types)),
        Value::Record(_) => {
            let names: BTreeSet<_> = children.iter().map(|it| it.0).collect();
            Type::Struct(
                names.into_iter().map(|name| (name.to_owned(), define(&named(name), types))).collect(),
            )
        }
    };
    types.push(ty);
    FIRST_FREE + i64::try_from(types.len() - 1).unwrap()
}

/// The fields or items of a value. Items have no name.
fn children(value: &Value) -> Vec<(&'static str, &Value)> {
    let is_empty =
        |value: &Value| matches!(value, Value::List(_) | Value::Map(_)) && children(value).is_empty();
    match value {
        Value::List(items) => items.iter().map(|item| ("", item)).collect(),
        Value::Map(entries) => entries.iter().map(|(_, value)| ("", value)).collect(),
        Value::Record(fields) => {
            fields.iter().filter(|it| !is_empty(&it.1)).map(|(key, it)| (*key, it)).collect()
        }
        _ => Vec::new(),
    }
}

fn write(value: &Value, id: i64, types: &[Type], spelling: Spelling) -> Vec<u8> {
    let inner = |value, id| write(value, id, types, spelling);
    match (value, usize::try_from(id - FIRST_FREE).ok().map(|index| &types[index])) {
        (Value::Bool(value), _) => uint((*value).into()),
        (Value::Int(value) | Value::Signed(value), _) => int(*value),
        (Value::Unsigned(value), _) => uint(*value),
        (Value::Float(value), _) => uint(value.to_bits().swap_bytes()),
        (Value::Bytes(bytes), _) => counted(bytes),
        (Value::Text(text), _) => counted(text.as_bytes()),
        (Value::Enum(name), _) => counted(spelling.enum_name(name).as_bytes()),
        (Value::List(items), Some(Type::Slice(id))) => {
            [uint(items.len() as u64), items.iter().flat_map(|item| inner(item, *id)).collect()].concat()
        }
        (Value::Map(entries), Some(Type::Map(id))) => {
            let written =
                entries.iter().flat_map(|(key, value)| [counted(key.as_bytes()), inner(value, *id)]);
            [uint(entries.len() as u64), written.flatten().collect()].concat()
        }
        (_, Some(Type::Struct(fields))) => {
            let (children, mut out, mut previous) = (children(value), Vec::new(), 0);
            for ((name, id), number) in fields.iter().zip(1..) {
                if let Some((_, value)) = children.iter().find(|it| it.0 == name) {
                    out.extend(
                        [uint(number - std::mem::replace(&mut previous, number)), inner(value, *id)].concat(),
                    );
                }
            }
            [out, vec![0]].concat()
        }
        _ => panic!("{value:?} does not have the type {id}"),
    }
}

fn uint(number: u64) -> Vec<u8> {
    let digits: Vec<_> = number.to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
    match u8::try_from(number) {
        Ok(small @ ..0x80) => vec![small],
        _ => [vec![u8::try_from(digits.len()).unwrap().wrapping_neg()], digits].concat(),
    }
}

fn int(number: i64) -> Vec<u8> {
    uint(((number << 1) ^ (number >> 63)).cast_unsigned())
}

fn counted(bytes: &[u8]) -> Vec<u8> {
    [&uint(bytes.len() as u64), bytes].concat()
}

/// Reads a stream whose value is a struct. Bytes become base64.
pub(super) fn decode(stream: &[u8]) -> Json {
    let mut reader = Reader { rest: stream, types: BTreeMap::new() };
    loop {
        let (_length, id) = (reader.uint(), reader.int());
        if id > 0 {
            return reader.value(id);
        }
        let (kind, _first_field) = (reader.uint(), reader.uint());
        reader.name_and_id();
        let _second_field = reader.uint();
        let ty = match kind {
            2 => Type::Slice(reader.int()),
            3 => Type::Struct((0..reader.uint()).map(|_| reader.name_and_id()).collect()),
            _ => {
                assert_eq!((kind, reader.int(), reader.uint()), (4, STRING, 1));
                Type::Map(reader.int())
            }
        };
        assert_eq!((reader.uint(), reader.uint()), (0, 0));
        reader.types.insert(-id, ty);
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    types: BTreeMap<i64, Type>,
}

impl Reader<'_> {
    fn uint(&mut self) -> u64 {
        match *self.rest.split_off_first().unwrap() {
            small @ ..0x80 => small.into(),
            length => {
                let digits = self.rest.split_off(..usize::from(length.wrapping_neg())).unwrap();
                digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit))
            }
        }
    }

    fn int(&mut self) -> i64 {
        let zigzag = self.uint();
        (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed()
    }

    fn bytes(&mut self) -> Vec<u8> {
        let length = usize::try_from(self.uint()).unwrap();
        self.rest.split_off(..length).unwrap().to_vec()
    }

    fn text(&mut self) -> String {
        String::from_utf8(self.bytes()).unwrap()
    }

    fn name_and_id(&mut self) -> (String, i64) {
        let mut name = String::new();
        if self.uint() == 1 {
            name = self.text();
            assert_eq!(self.uint(), 1);
        }
        let id = self.int();
        assert_eq!(self.uint(), 0);
        (name, id)
    }

    fn value(&mut self, id: i64) -> Json {
        match (id, self.types.get(&id).cloned()) {
            (BOOL, _) => json!(self.uint() != 0),
            (INT, _) => json!(self.int()),
            (UINT, _) => json!(self.uint()),
            (FLOAT, _) => json!(f64::from_bits(self.uint().swap_bytes())),
            (BYTES, _) => json!(BASE64.encode(&self.bytes())),
            (STRING, _) => json!(self.text()),
            (_, Some(Type::Slice(item))) => (0..self.uint()).map(|_| self.value(item)).collect(),
            (_, Some(Type::Map(value))) => {
                (0..self.uint()).map(|_| (self.text(), self.value(value))).collect()
            }
            (_, Some(Type::Struct(fields))) => {
                let (mut object, mut number) = (json!({}), 0);
                while let delta @ 1.. = usize::try_from(self.uint()).unwrap() {
                    number += delta;
                    let (name, id) = &fields[number - 1];
                    object[name] = self.value(*id);
                }
                object
            }
            _ => panic!("the type {id} is not defined"),
        }
    }
}
