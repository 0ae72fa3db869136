//! The type model of a contract, from which every output is generated.
//!
//! The comments describe each type's representation in [`Form::Json`](crate::Form::Json). A newtype is
//! represented by its inner type. Anything that the model cannot express is [`Type::Any`].

mod class;
pub(crate) mod from_descriptors;
pub(crate) mod from_schema;

use std::{collections::BTreeMap, fmt};

use qmesh::description::REMOTE_FORMAT;
use serde_json::Value;

/// The type of a value. Types nest at most 32 levels deep, not counting the targets of [`Type::Named`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Type {
    /// `null`.
    Unit,
    /// `true` or `false`.
    Bool,
    /// A number, or a string of digits if the integer [is wide](Integer::is_wide).
    Integer(Integer),
    /// A 32-bit floating-point number.
    Float,
    /// A 64-bit floating-point number.
    Double,
    /// A string.
    String(Text),
    /// A string in base64.
    Bytes,
    /// `null` or a value. The inner type is never `Optional`, `Unit` or `Any`.
    Optional(Box<Self>),
    /// A JSON array. In Rust, it is a list, a set or an array.
    List(Box<Self>, Length),
    /// An array with a type for each position.
    Tuple(Vec<Self>),
    /// An object with any keys.
    Map(Key, Box<Self>),
    /// A [`Definition`] in the contract's [`Types`]. Only these can be recursive.
    Named(String),
    /// Any JSON, including `null`. It is passed through unchanged.
    Any,
}

/// The width and the range of an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Integer {
    /// 8, 16, 32, 64 or 128, or 54 for JavaScript's safe integers, which only Python and Node declare.
    pub bits: u32,
    /// Whether the Rust type is signed.
    pub signed: bool,
    /// The minimum value.
    pub min: i128,
    /// The maximum value.
    pub max: u128,
}

/// The constraints on a string.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text {
    /// In characters.
    pub length: Length,
    /// A format of JSON Schema, such as `uuid`. Only the service checks it.
    pub format: Option<String>,
}

/// The lengths that a list or a string may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Length {
    /// The minimum length.
    pub min: u64,
    /// The maximum length, if there is a limit.
    pub max: Option<u64>,
}

/// The keys of a map. In JSON each key is a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Any string.
    String,
    /// The digits of an integer.
    Integer(Integer),
}

/// The named types of a contract.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Types(pub(crate) BTreeMap<String, Definition>, Defaults);

/// The `default` of each field that declares one, by the names of its record and of the field.
type Defaults = BTreeMap<(String, String), Value>;

/// A type with a name.
#[derive(Clone, Debug, PartialEq)]
pub struct Definition {
    /// The name: ASCII letters and digits, starting with a capital. A type in another contract may have the
    /// same name.
    pub name: String,
    /// The doc comment.
    pub docs: String,
    /// The structure of the type's values.
    pub shape: Shape,
}

/// The structure of a named type's values.
#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    /// An object: a struct, the fields of a variant, or a message.
    Record(Record),
    /// A string: an enum whose variants carry nothing. There is at least one variant.
    Enum(Vec<Variant>),
    /// Any other enum. There is at least one variant.
    Union(Tagging, Vec<Variant>),
}

/// The fields of an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    /// The fields. There may be none.
    pub fields: Vec<Field>,
    /// Whether unknown fields are rejected. Otherwise they are ignored.
    pub closed: bool,
}

/// A field of a record, or a parameter of a method.
#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The key in JSON. It can be any string.
    pub name: String,
    /// The doc comment.
    pub docs: String,
    /// The type.
    pub ty: Type,
    /// Whether a caller has to give the field.
    pub required: bool,
    /// Whether every reply includes the field.
    pub always_sent: bool,
    /// The number in Protobuf.
    pub number: u32,
}

/// A variant of an enum.
#[derive(Clone, Debug, PartialEq)]
pub struct Variant {
    /// The tag in JSON. It can be any string. An untagged variant is named after its type.
    pub name: String,
    /// The doc comment.
    pub docs: String,
    /// The payload of the variant. If the variant has named fields, they form a separate record type.
    pub payload: Option<Type>,
    /// The number in Protobuf.
    pub number: u32,
}

/// How JSON tells the variants of a union apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tagging {
    /// `{"Name": payload}`, and `"Name"` without a payload.
    External,
    /// `{tag: "Name", …}` with the fields of the payload, which is always a named record. For an adjacently
    /// tagged enum, the content is that record's only field.
    Internal {
        /// The key of the variant's name.
        tag: String,
    },
    /// Only the payload, which every variant has. The first matching variant is used.
    Untagged,
}

// === impl Type ===

impl Type {
    /// This type or `null`.
    pub(crate) fn optional(self) -> Self {
        if self.takes_null() { self } else { Self::Optional(Box::new(self)) }
    }

    /// Whether the type is `Optional`, `Unit` or `Any`.
    pub fn takes_null(&self) -> bool {
        matches!(self, Self::Optional(_) | Self::Unit | Self::Any)
    }

    /// A name for outputs that have to name every type: `StringList`, `StringToItemMap`.
    pub fn label(&self) -> String {
        match self {
            Self::Unit => "Unit".to_owned(),
            Self::Bool => "Bool".to_owned(),
            Self::Integer(Integer { signed: true, bits, .. }) => format!("Int{bits}"),
            Self::Integer(Integer { bits, .. }) => format!("Uint{bits}"),
            Self::Float => "Float".to_owned(),
            Self::Double => "Double".to_owned(),
            Self::String(_) => "String".to_owned(),
            Self::Bytes => "Bytes".to_owned(),
            Self::Optional(inner) => format!("Optional{}", inner.label()),
            Self::List(item, _) => format!("{}List", item.label()),
            Self::Tuple(items) => items.iter().map(Self::label).collect::<String>() + "Tuple",
            Self::Map(key, value) => format!("{}To{}Map", key.ty().label(), value.label()),
            Self::Named(name) => name.clone(),
            Self::Any => "Json".to_owned(),
        }
    }
}

/// The type as Rust would write it.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unit => f.write_str("()"),
            Self::Bool => f.write_str("bool"),
            Self::Integer(Integer { signed: true, bits, .. }) => write!(f, "i{bits}"),
            Self::Integer(Integer { bits, .. }) => write!(f, "u{bits}"),
            Self::Float => f.write_str("f32"),
            Self::Double => f.write_str("f64"),
            Self::String(_) => f.write_str("String"),
            Self::Bytes => f.write_str("Bytes"),
            Self::Optional(inner) => write!(f, "Option<{inner}>"),
            Self::List(item, Length { min, max }) if Some(*min) == *max => {
                write!(f, "[{item}; {min}]")
            }
            Self::List(item, _) => write!(f, "Vec<{item}>"),
            Self::Tuple(items) => {
                let items: Vec<_> = items.iter().map(Self::to_string).collect();
                write!(f, "({})", items.join(", "))
            }
            Self::Map(key, value) => write!(f, "Map<{}, {value}>", key.ty()),
            Self::Named(name) => f.write_str(name),
            Self::Any => f.write_str("Json"),
        }
    }
}

// === impl Integer ===

impl Integer {
    /// The integers that have 64 bits, signed or not.
    pub(crate) const ANY_64_BITS: Self = Self { max: u64::MAX as u128, ..Self::of(64, true) };

    /// The integers that a JavaScript number represents exactly.
    pub(crate) const SAFE: Self = Self { min: 1 - (1 << 53), ..Self::of(54, true) };

    /// The full range of integers with this width.
    pub(crate) const fn of(bits: u32, signed: bool) -> Self {
        let unused_bits = 128 - bits;
        if signed {
            Self { bits, signed, min: i128::MIN >> unused_bits, max: u128::MAX >> (unused_bits + 1) }
        } else {
            Self { bits, signed, min: 0, max: u128::MAX >> unused_bits }
        }
    }

    /// The full range of this integer's width, ignoring any declared range.
    pub(crate) const fn unrestricted(self) -> Self {
        if self.bits == Self::SAFE.bits { Self::SAFE } else { Self::of(self.bits, self.signed) }
    }

    /// Whether the type has 64 bits or more, and so does not fit in a JavaScript number.
    pub const fn is_wide(&self) -> bool {
        self.bits >= 64
    }
}

// === impl Text, Length ===

impl Text {
    /// The name of a contract, if the string is a [`Remote`](qmesh::Remote) of that contract.
    #[must_use]
    pub fn remote_contract(&self) -> Option<&str> {
        self.format.as_deref()?.strip_prefix(REMOTE_FORMAT)
    }
}

impl Length {
    pub(crate) fn allows(self, length: usize) -> bool {
        let length = length as u64;
        length >= self.min && self.max.is_none_or(|max| length <= max)
    }
}

impl fmt::Display for Length {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.min, self.max) {
            (min, Some(max)) if min == max => write!(f, "exactly {min}"),
            (min, Some(max)) => write!(f, "{min} to {max}"),
            (min, None) => write!(f, "at least {min}"),
        }
    }
}

// === impl Key ===

impl Key {
    /// The key's type as an ordinary value.
    pub fn ty(self) -> Type {
        match self {
            Self::String => Type::String(Text::default()),
            Self::Integer(integer) => Type::Integer(integer),
        }
    }
}

// === impl Types ===

impl Types {
    /// The definition of a name. Each [`Type::Named`] of the same contract has one.
    pub fn get(&self, name: &str) -> Option<&Definition> {
        self.0.get(name)
    }

    /// All definitions, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Definition> {
        self.0.values()
    }

    /// The `default` that the schema of a record's field declares.
    pub(crate) fn default_of(&self, record: &str, field: &str) -> Option<&Value> {
        self.1.get(&(record.to_owned(), field.to_owned()))
    }

    /// The shape of a named type.
    pub(crate) fn shape(&self, ty: &Type) -> Option<&Shape> {
        let Type::Named(name) = ty else { return None };
        Some(&self.get(name)?.shape)
    }

    /// The record that a type names, if it names a record.
    pub fn record(&self, ty: &Type) -> Option<&Record> {
        match self.shape(ty)? {
            Shape::Record(record) => Some(record),
            Shape::Enum(_) | Shape::Union(..) => None,
        }
    }
}
