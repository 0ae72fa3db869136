//! Values and mistakes that are independent of any protocol, and their forms in JSON and CBOR.

use cbor4ii::core::Value as Cbor;
use data_encoding::BASE64;
use heck::{ToLowerCamelCase as _, ToShoutySnakeCase as _};
use proptest::{
    collection::{btree_map, vec},
    num, option,
    prelude::*,
    sample::select,
};
use serde_json::{Value as Json, json};

/// A value, with the names of the Rust contract.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Bool(bool),
    Int(i64),
    Signed(i64),
    Unsigned(u64),
    Float(f64),
    Text(String),
    Bytes(Vec<u8>),
    Enum(&'static str),
    List(Vec<Self>),
    Map(Vec<(String, Self)>),
    Record(Vec<(&'static str, Self)>),
}

/// A change to the field at a path. A path through a list changes each item.
#[derive(Debug)]
pub(super) enum Mistake {
    /// The key is misspelled.
    Key(&'static str, &'static str),
    /// The name is not one of the enum's.
    Name(&'static str, &'static str),
    /// The value has another type, or is out of range.
    Value(&'static str, Value),
}

pub(super) static MISTAKES: [Mistake; 14] = [
    Mistake::Key("full_name", "fullname"),
    Mistake::Key("main_part.owner_id", "ownerID"),
    Mistake::Key("main_part.owner_id", "owner-id"),
    Mistake::Key("parts.owner_id", "Owner_Id"),
    Mistake::Name("main_part.colour", "dark_red"),
    Mistake::Name("parts.colour", "purple"),
    Mistake::Name("colours", "green"),
    Mistake::Value("small", Value::Int(1 << 31)),
    Mistake::Value("small", Value::Float(1.5)),
    Mistake::Value("signed", Value::Unsigned(1 << 63)),
    Mistake::Value("unsigned", Value::Signed(-1)),
    Mistake::Value("flag", Value::Int(1)),
    Mistake::Value("parts.count", Value::Bool(true)),
    Mistake::Value("main_part.blob", Value::Int(7)),
];

/// How a protocol writes the names and values of a contract.
#[derive(Clone, Copy, Default)]
pub(super) struct Spelling {
    /// Whether keys are in camel case.
    pub(super) camel_keys: bool,
    /// If set, enum names are in capitals, after this prefix.
    pub(super) enum_prefix: Option<&'static str>,
    /// Whether a map is a list of `key` and `value`.
    pub(super) map_entries: bool,
    /// Whether 64-bit integers are strings in JSON and bignums in CBOR, as in JavaScript.
    pub(super) javascript: bool,
}

/// Generates a `Sample` whose lists have at least `items_min` items.
pub(super) fn sample(items_min: usize) -> impl Strategy<Value = Value> {
    let edges = || select(vec![0, -1, i64::MIN, i64::MAX, (1 << 53) + 1]);
    let int = || {
        prop_oneof![select(vec![0, i32::MIN, i32::MAX]), any::<i32>()].prop_map(|it| Value::Int(it.into()))
    };
    let colour = || select(vec!["Green", "DarkRed"]).prop_map(Value::Enum);
    let text = || "[a-c\"\\\\\n\\x00é\u{2028}😀]{0,8}";
    let part = move || {
        // The owner is never empty, because gob cannot tell an empty string from a missing one.
        let owner = option::weighted(if items_min == 0 { 0.5 } else { 0.99 }, "[a-z0-9]{1,4}");
        (owner, colour(), vec(any::<u8>(), 0..40), int()).prop_map(|(owner, colour, blob, count)| {
            let owner = owner.map(|owner| ("owner_id", Value::Text(owner)));
            let others = [("colour", colour), ("blob", Value::Bytes(blob)), ("count", count)];
            Value::Record(owner.into_iter().chain(others).collect())
        })
    };
    let ratio = prop_oneof![select(vec![0.0, 3.0, 0.1, f64::MAX, 5e-324]), num::f64::NORMAL];
    let fields = vec![
        text().prop_map(Value::Text).boxed(),
        int().boxed(),
        prop_oneof![edges(), any::<i64>()].prop_map(Value::Signed).boxed(),
        prop_oneof![edges().prop_map(i64::cast_unsigned), any::<u64>()].prop_map(Value::Unsigned).boxed(),
        ratio.prop_map(Value::Float).boxed(),
        any::<bool>().prop_map(Value::Bool).boxed(),
        vec(colour(), items_min..4).prop_map(Value::List).boxed(),
        btree_map(text(), int(), 0..3).prop_map(|map| Value::Map(map.into_iter().collect())).boxed(),
        part().boxed(),
        vec(part(), items_min..3).prop_map(Value::List).boxed(),
    ];
    let names = [
        "full_name",
        "small",
        "signed",
        "unsigned",
        "ratio",
        "flag",
        "colours",
        "stock",
        "main_part",
        "parts",
    ];
    fields.prop_map(move |values| Value::Record(names.into_iter().zip(values).collect()))
}

/// Removes the differences between the spellings of a name.
pub(super) fn fold(name: &str) -> String {
    name.replace(['_', '-'], "").to_lowercase()
}

/// Converts CBOR to JSON, with bytes in base64 and bignums as strings.
pub(super) fn json_of_cbor(cbor: Cbor) -> Json {
    match cbor {
        Cbor::Null => Json::Null,
        Cbor::Bool(value) => json!(value),
        Cbor::Integer(value) => json!(value),
        Cbor::Float(value) => json!(value),
        Cbor::Text(text) => json!(text),
        Cbor::Bytes(bytes) => json!(BASE64.encode(&bytes)),
        Cbor::Array(items) => items.into_iter().map(json_of_cbor).collect(),
        Cbor::Map(entries) => {
            let entry = |(key, value)| (json_of_cbor(key).as_str().unwrap().to_owned(), json_of_cbor(value));
            entries.into_iter().map(entry).collect()
        }
        Cbor::Tag(tag @ (2 | 3), digits) => {
            let Cbor::Bytes(digits) = *digits else { panic!("a bignum holds bytes") };
            let magnitude = digits.iter().fold(0, |number, digit| number << 8 | i128::from(*digit));
            json!(if tag == 2 { magnitude } else { -1 - magnitude }.to_string())
        }
        other => panic!("unexpected CBOR: {other:?}"),
    }
}

// === impl Value ===

impl Value {
    pub(super) fn json(&self, spelling: Spelling) -> Json {
        match self {
            Self::Signed(value) if spelling.javascript => json!(value.to_string()),
            Self::Unsigned(value) if spelling.javascript => json!(value.to_string()),
            Self::List(items) => items.iter().map(|item| item.json(spelling)).collect(),
            Self::Map(entries) if spelling.map_entries => entries
                .iter()
                .map(|(key, value)| json!({"key": key, "value": value.json(spelling)}))
                .collect(),
            Self::Record(fields) => {
                fields.iter().map(|(key, it)| (spelling.key(key), it.json(spelling))).collect()
            }
            _ => json_of_cbor(self.cbor(spelling)),
        }
    }

    pub(super) fn cbor(&self, spelling: Spelling) -> Cbor {
        let wide = |value: i128| {
            let (tag, magnitude) = if value < 0 { (3, -1 - value) } else { (2, value) };
            let digits = magnitude.to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
            if spelling.javascript {
                Cbor::Tag(tag, Box::new(Cbor::Bytes(digits)))
            } else {
                Cbor::Integer(value)
            }
        };
        let entry = |key: String, value: &Self| (Cbor::Text(key), value.cbor(spelling));
        match self {
            Self::Bool(value) => Cbor::Bool(*value),
            Self::Int(value) => Cbor::Integer((*value).into()),
            Self::Signed(value) => wide((*value).into()),
            Self::Unsigned(value) => wide((*value).into()),
            Self::Float(value) => Cbor::Float(*value),
            Self::Text(text) => Cbor::Text(text.clone()),
            Self::Bytes(bytes) => Cbor::Bytes(bytes.clone()),
            Self::Enum(name) => Cbor::Text(spelling.enum_name(name)),
            Self::List(items) => Cbor::Array(items.iter().map(|item| item.cbor(spelling)).collect()),
            Self::Map(entries) => Cbor::Map(entries.iter().map(|(key, it)| entry(key.clone(), it)).collect()),
            Self::Record(fields) => {
                Cbor::Map(fields.iter().map(|(key, it)| entry(spelling.key(key), it)).collect())
            }
        }
    }

    /// Whether `json` has this value, in any protocol's spelling. Protobuf and gob omit default values.
    pub(super) fn is_in(&self, json: &Json) -> bool {
        let digits = || json.as_str().map_or_else(|| json.to_string(), str::to_owned);
        let is_integer = |value: String| value == digits() || (json.is_null() && value == "0");
        let length =
            json.as_array().map(Vec::len).or_else(|| json.as_object().map(|it| it.len())).unwrap_or(0);
        match self {
            Self::Bool(value) => json == value || (json.is_null() && !value),
            Self::Int(value) | Self::Signed(value) => is_integer(value.to_string()),
            Self::Unsigned(value) => is_integer(value.to_string()),
            Self::Float(value) => json.as_f64() == Some(*value) || (json.is_null() && *value == 0.0),
            Self::Text(text) => json == text || (json.is_null() && text.is_empty()),
            Self::Bytes(bytes) => *json == json!(bytes) || Self::Text(BASE64.encode(bytes)).is_in(json),
            Self::Enum(name) => fold(json.as_str().unwrap_or("Green")).ends_with(&fold(name)),
            Self::List(items) => {
                length == items.len()
                    && items.iter().enumerate().all(|(index, item)| item.is_in(&json[index]))
            }
            Self::Map(entries) => {
                let listed =
                    |key: &String| json.as_array()?.iter().find(|entry| entry["key"] == *key)?.get("value");
                let has = |(key, value): &(String, Self)| {
                    json.get(key).or_else(|| listed(key)).is_some_and(|found| value.is_in(found))
                };
                length == entries.len() && entries.iter().all(has)
            }
            Self::Record(fields) => {
                let members = || json.as_object().into_iter().flatten();
                let member =
                    |key| members().find(|(name, _)| fold(name) == fold(key)).map(|(_, value)| value);
                let is_known = |name: &str| fields.iter().any(|(key, _)| fold(key) == fold(name));
                fields.iter().all(|(key, value)| value.is_in(member(key).unwrap_or(&Json::Null)))
                    && members().all(|(name, value)| value.is_null() || is_known(name))
            }
        }
    }
}

// === impl Mistake ===

impl Mistake {
    fn path(&self) -> &'static str {
        let (Self::Key(path, _) | Self::Name(path, _) | Self::Value(path, _)) = self;
        path
    }

    /// The words that the error must contain, in any spelling: the field's path, and an enum's valid names.
    pub(super) fn words(&self) -> impl Iterator<Item = &'static str> {
        let names: &[&str] = if matches!(self, Self::Name(..)) { &["Green", "DarkRed"] } else { &[] };
        self.path().split('.').chain(names.iter().copied())
    }

    pub(super) fn apply(&self, sample: &Value) -> Value {
        let mut wrong = sample.clone();
        self.change(&mut wrong, &self.path().split('.').collect::<Vec<_>>());
        wrong
    }

    fn change(&self, value: &mut Value, path: &[&str]) {
        match (value, path, self) {
            (Value::List(items), ..) => items.iter_mut().for_each(|item| self.change(item, path)),
            (Value::Record(fields), [name, rest @ ..], _) => {
                let (key, value) = fields.iter_mut().find(|(key, _)| key == name).unwrap();
                match self {
                    Self::Key(_, wrong) if rest.is_empty() => *key = wrong,
                    _ => self.change(value, rest),
                }
            }
            (value, _, Self::Name(_, name)) => *value = Value::Enum(name),
            (value, _, Self::Value(_, wrong)) => *value = wrong.clone(),
            (value, ..) => panic!("{value:?} has no keys"),
        }
    }
}

// === impl Spelling ===

impl Spelling {
    /// Spells a key. A misspelled key is not in snake case, or is a single word, and so stays as it is.
    fn key(self, key: &str) -> String {
        let is_snake_case = key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        if self.camel_keys && is_snake_case { key.to_lower_camel_case() } else { key.to_owned() }
    }

    /// Spells an enum's name. A misspelled name is in lowercase, and stays as it is.
    pub(super) fn enum_name(self, name: &str) -> String {
        let prefix = self.enum_prefix.filter(|_| name.starts_with(char::is_uppercase));
        prefix.map_or_else(|| name.to_owned(), |prefix| format!("{prefix}{}", name.to_shouty_snake_case()))
    }
}
