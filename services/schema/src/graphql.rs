//! Contracts as a GraphQL schema. The SDL and the gateway both read this one model.
//!
//! Each field of the model records its location in [`Form::Json`](crate::Form::Json), so the gateway can read
//! arguments and write replies without consulting the contract.

mod names;
mod sdl;
mod source;
mod translate;

use std::collections::BTreeSet;

pub use self::source::Source;
use crate::Contract;

/// A GraphQL schema. It has no interfaces, no unions and no default values.
#[derive(Clone, Debug)]
pub struct Schema {
    /// The named types. The first one is `Query`.
    pub definitions: Vec<Definition>,
    /// The index of `Mutation` in the definitions, if any method is a mutation.
    pub mutation: Option<usize>,
    /// The index of `Subscription` in the definitions.
    pub subscription: usize,
    /// The scalars that the schema uses and that GraphQL does not define.
    pub scalars: BTreeSet<Scalar>,
}

/// A named type.
#[derive(Clone, Debug)]
pub struct Definition {
    /// A valid name, which no other type has.
    pub name: String,
    /// The description.
    pub docs: String,
    /// The kind of type.
    pub kind: Kind,
    /// The fields, or the values of an enum. There is at least one.
    pub fields: Vec<Field>,
}

/// The kind of a named type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An output object.
    Object,
    /// An input object.
    Input,
    /// An input object in which exactly one field is set.
    OneOf,
    /// An enum.
    Enum,
}

/// A field, an argument, or a value of an enum.
#[derive(Clone, Debug)]
pub struct Field {
    /// A valid name, which no other field of the type has.
    pub name: String,
    /// The description.
    pub docs: String,
    /// The type. Unused for enum values.
    pub ty: Type,
    /// The arguments. Only a field that calls a method has any.
    pub arguments: Vec<Self>,
    /// The location of the value.
    pub source: Source,
}

/// The type of a field. It is non-null unless it is `Optional` or `Omissible`.
#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// A scalar.
    Scalar(Scalar),
    /// The index of a type in [`Schema::definitions`].
    Named(usize),
    /// A list.
    List(Box<Self>),
    /// A list of entries with a key and a value. In JSON, this is an object.
    Map(Box<Self>),
    /// Nullable. In JSON, the value may be `null`.
    Optional(Box<Self>),
    /// Nullable. `null` stands for a value that is omitted in JSON.
    Omissible(Box<Self>),
}

/// A type without fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scalar {
    /// `Boolean`.
    Boolean,
    /// `()`, represented as the Boolean `true`. In JSON, it is `null`.
    Unit,
    /// A record without fields, represented as the Boolean `true`. In JSON, it is `{}`.
    Empty,
    /// `Int`, for integers that fit into `i32`.
    Int,
    /// `u32`, as a number.
    UInt32,
    /// `i64`, as a string.
    Int64,
    /// `u64`, as a string.
    UInt64,
    /// `i128`, as a string.
    Int128,
    /// `u128`, as a string.
    UInt128,
    /// `Float`.
    Float,
    /// `String`.
    String,
    /// A string in base64.
    Bytes,
    /// Any JSON.
    Json,
}

/// The contracts in GraphQL's schema definition language.
pub fn graphql(contracts: &[&Contract]) -> String {
    Schema::new(contracts, |_, _| true).to_string()
}

// === impl Schema ===

impl Schema {
    /// The index of `Query` in the definitions.
    pub const QUERY: usize = 0;

    /// Builds the schema of the methods that `shows` accepts. `shows` receives the index of a contract and
    /// the index of a method in [`Contract::methods`].
    ///
    /// Names that would clash get a suffix, so no contract can make the schema invalid.
    pub fn new(contracts: &[&Contract], shows: impl Fn(usize, usize) -> bool) -> Self {
        translate::schema(contracts, &shows)
    }

    /// The name of a type, without its lists and its nullability.
    pub fn name_of(&self, ty: &Type) -> &str {
        match ty {
            Type::Scalar(scalar) => scalar.name(),
            Type::Named(index) => &self.definitions[*index].name,
            Type::List(inner) | Type::Map(inner) | Type::Optional(inner) | Type::Omissible(inner) => {
                self.name_of(inner)
            }
        }
    }

    /// Formats a type in GraphQL syntax, such as `[Int!]!`.
    pub fn written(&self, ty: &Type) -> String {
        let mark = if ty.is_nullable() { "" } else { "!" };
        match ty.non_null() {
            Type::List(item) | Type::Map(item) => format!("[{}]{mark}", self.written(item)),
            named => format!("{}{mark}", self.name_of(named)),
        }
    }

    /// Looks up a type by name. Returns `None` for an output object, which cannot be the type of a variable.
    pub fn input_type(&self, name: &str) -> Option<Type> {
        let built_in = [Scalar::Boolean, Scalar::Int, Scalar::Float, Scalar::String];
        let scalar = built_in.iter().chain(&self.scalars).find(|scalar| scalar.name() == name);
        scalar.copied().map(Type::Scalar).or_else(|| {
            let mut definitions = self.definitions.iter();
            definitions.position(|it| it.name == name && it.kind != Kind::Object).map(Type::Named)
        })
    }
}

// === impl Type ===

impl Type {
    /// Whether a value may be `null`.
    pub fn is_nullable(&self) -> bool {
        matches!(self, Self::Optional(_) | Self::Omissible(_))
    }

    /// The type of the values that are not `null`.
    pub fn non_null(&self) -> &Self {
        match self {
            Self::Optional(inner) | Self::Omissible(inner) => inner,
            other => other,
        }
    }

    /// The index of the innermost named type, or `None` for a scalar.
    pub fn definition(&self) -> Option<usize> {
        match self {
            Self::Scalar(_) => None,
            Self::Named(index) => Some(*index),
            Self::List(inner) | Self::Map(inner) | Self::Optional(inner) | Self::Omissible(inner) => {
                inner.definition()
            }
        }
    }

    fn omissible(self) -> Self {
        if self.is_nullable() { self } else { Self::Omissible(Box::new(self)) }
    }
}

// === impl Scalar ===

impl Scalar {
    /// The name in GraphQL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Boolean | Self::Unit | Self::Empty => "Boolean",
            Self::Int => "Int",
            Self::UInt32 => "UInt32",
            Self::Int64 => "Int64",
            Self::UInt64 => "UInt64",
            Self::Int128 => "Int128",
            Self::UInt128 => "UInt128",
            Self::Float => "Float",
            Self::String => "String",
            Self::Bytes => "Bytes",
            Self::Json => "JSON",
        }
    }

    /// The description, unless GraphQL defines the scalar.
    pub fn docs(self) -> Option<&'static str> {
        Some(match self {
            Self::Boolean | Self::Unit | Self::Empty | Self::Int | Self::Float | Self::String => return None,
            Self::UInt32 => "An integer from 0 to 4294967295, as a number.",
            Self::Int64 => "A signed integer of 64 bits, as a string of digits. An argument may be a number.",
            Self::UInt64 => {
                "An unsigned integer of 64 bits, as a string of digits. An argument may be a number."
            }
            Self::Int128 => "A signed integer of 128 bits, as a string of digits.",
            Self::UInt128 => "An unsigned integer of 128 bits, as a string of digits.",
            Self::Bytes => "Bytes, as a string in base64.",
            Self::Json => "Any JSON.",
        })
    }
}
