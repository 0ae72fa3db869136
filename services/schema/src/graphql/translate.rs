//! Translates the methods and types of contracts into GraphQL fields and types.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Definition, Field, Kind, Scalar, Schema, Source, Type,
    names::{self, Scope},
    source::ENTITY_KEY,
};
use crate::{
    Contract, Method,
    types::{self, Integer, Record, Shape, Tagging, Types, Variant},
};

/// Maximum objects within the smallest value of a non-null input field.
const REQUIRED_OBJECTS_MAX: usize = 1024;

const SERVICES_DOCS: &str = "The names of the services that the caller may use.";
const LIVE_DOCS: &str = "Sends the answer to a query now, and again whenever the answer has changed.";
const KEY_DOCS: &str = "The key of the entity. Without it, the header `qmesh-key` names the entity.";
const UPLOAD_DOCS: &str = "The items of the stream that the method takes.";
const ALSO_QUERY_DOCS: &str = "The same as the query of this name.";
const UNION_DOCS: &str = "Exactly one field is not null.";
const WRITING_QUERY_DOCS: &str =
    "Deprecated: use the mutation of this name. This field changes data, so it needs POST.";

/// Whether a type is for arguments or for responses. GraphQL has separate types for the two.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Input,
    Output,
}

/// The translation of one contract. Its types have a prefix that no other contract has.
struct Translation<'a> {
    schema: &'a mut Schema,
    types: &'a Types,
    prefix: &'a str,
    /// The type names that are already taken, without the prefix.
    names: Scope,
    /// The indexes of the definitions started so far, keyed by the full description of their type.
    indexes: BTreeMap<(String, Side), usize>,
    /// Definitions that have no fields yet. A work list avoids recursion, since a chain of named types can be
    /// arbitrarily long.
    unfinished: Vec<(usize, types::Type, Side)>,
}

pub(super) fn schema(contracts: &[&Contract], shows: &dyn Fn(usize, usize) -> bool) -> Schema {
    let strings = Type::List(Box::new(Type::Scalar(Scalar::String)));
    let services = field("services".to_owned(), SERVICES_DOCS, strings, Source::Services);
    let live = field("live".to_owned(), LIVE_DOCS, Type::Named(Schema::QUERY), Source::Live);
    let definitions = vec![root("Query", vec![services]), root("Subscription", vec![live])];
    let mut schema = Schema { definitions, mutation: None, subscription: 1, scalars: BTreeSet::new() };

    let is_shown = |&index: &usize| (0..contracts[index].methods().len()).any(|method| shows(index, method));
    let shown: Vec<_> = (0..contracts.len()).filter(is_shown).collect();
    let prefixes = names::prefixes(&shown.iter().map(|&index| contracts[index].name()).collect::<Vec<_>>());
    for (&contract, prefix) in shown.iter().zip(&prefixes) {
        let mut translation = Translation::new(&mut schema, contracts[contract].types(), prefix);
        let mut scope = Scope::default();
        for (index, method) in contracts[contract].methods().iter().enumerate() {
            // Hidden methods also reserve their names, so that all callers see the same names.
            let name = format!("{prefix}_{}", scope.take(&names::field(&method.name)));
            if shows(contract, index) {
                let source = Source::Method { contract, method: index };
                translation.method(name, method, source, contracts[contract]);
            }
        }
        translation.finish();
    }
    break_input_cycles(&mut schema.definitions);
    schema
}

fn root(name: &str, fields: Vec<Field>) -> Definition {
    Definition { name: name.to_owned(), docs: String::new(), kind: Kind::Object, fields }
}

fn field(name: String, docs: &str, ty: Type, source: Source) -> Field {
    Field { name, docs: docs.trim().to_owned(), ty, arguments: Vec::new(), source }
}

/// Makes the fields of cyclic input types nullable. GraphQL rejects a schema with an input type that must
/// contain itself. Such a type has no values, so nothing is lost. A type that requires very many objects is
/// treated alike, because async-graphql visits each of them, which can take exponential time.
fn break_input_cycles(definitions: &mut [Definition]) {
    let required_input = |field: &Field| match field.ty {
        Type::Named(index) if definitions[index].kind == Kind::Input => Some(index),
        _ => None,
    };
    let required: Vec<Vec<_>> =
        definitions.iter().map(|it| it.fields.iter().filter_map(required_input).collect()).collect();
    let requires_too_many = |index: usize| {
        let (mut unvisited, mut count) = (vec![index], 0);
        while let Some(next) = unvisited.pop() {
            count += required[next].len();
            if count > REQUIRED_OBJECTS_MAX {
                return true;
            }
            unvisited.extend(&required[next]);
        }
        false
    };
    let is_too_large = Vec::from_iter((0..definitions.len()).map(requires_too_many));
    for field in definitions.iter_mut().flat_map(|definition| &mut definition.fields) {
        if matches!(field.ty, Type::Named(index) if is_too_large[index]) {
            field.ty = field.ty.clone().omissible();
        }
    }
}

impl<'a> Translation<'a> {
    fn new(schema: &'a mut Schema, types: &'a Types, prefix: &'a str) -> Self {
        // Reserve the contract's own names first, so that they take precedence over derived names such as
        // `ItemInput`.
        let mut names = Scope::default();
        for definition in types.iter() {
            names.take(&definition.name);
        }
        Self { schema, types, prefix, names, indexes: BTreeMap::new(), unfinished: Vec::new() }
    }

    fn method(&mut self, name: String, method: &Method, source: Source, contract: &Contract) {
        let mut scope = Scope::default();
        let mut arguments = self.record(&method.parameters, Side::Input, &mut scope);
        if let Some(item) = &method.upload_item {
            let items = Type::List(Box::new(self.ty(item, Side::Input)));
            arguments.push(field(scope.take("items"), UPLOAD_DOCS, items, Source::Upload));
        }
        if contract.description().has_entities() {
            let key = Source::Key { name: ENTITY_KEY.to_owned(), required: false };
            arguments.push(field(
                scope.take("_key"),
                KEY_DOCS,
                Type::Scalar(Scalar::String).omissible(),
                key,
            ));
        }
        // Make the result nullable, so that a failed call does not null out the rest of the response.
        let answer = self.ty(&method.answer, Side::Output).omissible();
        let Schema { definitions, mutation, subscription, .. } = &mut *self.schema;
        let mut field = Field { arguments, ..field(name, &method.docs, answer, source) };
        if method.is_query_and_mutation {
            definitions[Schema::QUERY].fields.push(field.clone());
            field.docs = ALSO_QUERY_DOCS.to_owned();
        }
        if method.keeps_query && !method.is_query_and_mutation {
            definitions[Schema::QUERY]
                .fields
                .push(Field { docs: WRITING_QUERY_DOCS.to_owned(), ..field.clone() });
        }
        let index = if method.download {
            *subscription
        } else if method.reads_only
            && !method.is_query_and_mutation
            && !method.one_way
            && !method.upload
            && !method.is_shared_write
        {
            Schema::QUERY
        } else {
            *mutation.get_or_insert_with(|| {
                definitions.push(root("Mutation", Vec::new()));
                definitions.len() - 1
            })
        };
        definitions[index].fields.push(field);
    }

    fn finish(mut self) {
        while let Some((index, ty, side)) = self.unfinished.pop() {
            self.schema.definitions[index].fields = self.fields(&ty, side);
        }
    }

    fn ty(&mut self, ty: &types::Type, side: Side) -> Type {
        let scalar = match ty {
            types::Type::Unit => Scalar::Unit,
            types::Type::Bool => Scalar::Boolean,
            types::Type::Integer(integer) => scalar_of(integer),
            types::Type::Float | types::Type::Double => Scalar::Float,
            types::Type::String(_) => Scalar::String,
            types::Type::Bytes => Scalar::Bytes,
            types::Type::Any => Scalar::Json,
            types::Type::Optional(inner) => {
                return Type::Optional(Box::new(self.ty(inner, side).non_null().clone()));
            }
            types::Type::List(item, _) => return Type::List(Box::new(self.ty(item, side))),
            types::Type::Map(..) => return Type::Map(Box::new(self.named(ty, side))),
            types::Type::Tuple(items) if items.is_empty() => Scalar::Json,
            types::Type::Tuple(_) => return self.named(ty, side),
            types::Type::Named(name) => match self.types.get(name).map(|definition| &definition.shape) {
                Some(Shape::Record(record)) if record.fields.is_empty() => Scalar::Empty,
                // Use raw JSON for an untagged enum, whose value does not identify the variant.
                Some(Shape::Union(Tagging::Untagged, _)) | None => Scalar::Json,
                Some(Shape::Enum(_)) => return self.named(ty, Side::Output),
                Some(_) => return self.named(ty, side),
            },
        };
        if scalar.docs().is_some() {
            self.schema.scalars.insert(scalar);
        }
        let ty = Type::Scalar(scalar);
        if scalar == Scalar::Json { Type::Optional(Box::new(ty)) } else { ty }
    }

    /// Returns the definition for `ty`, creating it if necessary. A named type, a tuple and the entry type of
    /// a map each become a definition directly. Any other type is wrapped in an object with one field.
    fn named(&mut self, ty: &types::Type, side: Side) -> Type {
        let key = (format!("{ty:?}"), side);
        if let Some(&index) = self.indexes.get(&key) {
            return Type::Named(index);
        }
        let declared = if let types::Type::Named(name) = ty { self.types.get(name) } else { None };
        let mut docs = declared.map_or("", |declared| declared.docs.trim()).to_owned();
        let kind = match (declared.map(|declared| &declared.shape), side) {
            (Some(Shape::Enum(_)), _) => Kind::Enum,
            (Some(Shape::Union(..)), Side::Input) => Kind::OneOf,
            (Some(Shape::Union(..)), Side::Output) => {
                docs = format!("{docs}\n\n{UNION_DOCS}").trim().to_owned();
                Kind::Object
            }
            (_, Side::Input) => Kind::Input,
            (_, Side::Output) => Kind::Object,
        };
        let label = match ty {
            types::Type::Map(key, value) => format!("{}To{}Entry", key.ty().label(), value.label()),
            types::Type::Named(_) | types::Type::Tuple(_) => ty.label(),
            _ => format!("{}Value", ty.label()),
        };
        let name = match side {
            Side::Output if declared.is_some() => label,
            Side::Output => self.names.take(&label),
            Side::Input => self.names.take(&format!("{label}Input")),
        };
        let (name, index) = (names::of_type(self.prefix, &name), self.schema.definitions.len());
        self.schema.definitions.push(Definition { name, docs, kind, fields: Vec::new() });
        self.indexes.insert(key, index);
        self.unfinished.push((index, ty.clone(), side));
        Type::Named(index)
    }

    fn fields(&mut self, ty: &types::Type, side: Side) -> Vec<Field> {
        let types = self.types;
        let declared = if let types::Type::Named(name) = ty { types.get(name) } else { None };
        let mut plain = |name: &str, ty, source| field(name.to_owned(), "", self.ty(ty, side), source);
        match (declared.map(|declared| &declared.shape), ty) {
            (Some(Shape::Record(record)), _) => self.record(record, side, &mut Scope::default()),
            (Some(Shape::Enum(variants)), _) => self.variants(&Tagging::External, variants, None),
            (Some(Shape::Union(tagging, variants)), _) => self.variants(tagging, variants, Some(side)),
            (None, types::Type::Map(key, value)) => {
                let value = plain("value", value, Source::Position(1));
                vec![field("key".to_owned(), "", self.ty(&key.ty(), side), Source::Position(0)), value]
            }
            (None, types::Type::Tuple(items)) => {
                let item = |(index, ty)| plain(&format!("_{index}"), ty, Source::Position(index));
                items.iter().enumerate().map(item).collect()
            }
            (None, _) => vec![plain("value", ty, Source::Whole)],
        }
    }

    fn record(&mut self, record: &Record, side: Side, scope: &mut Scope) -> Vec<Field> {
        let translated = |declared: &types::Field| {
            let ty = self.ty(&declared.ty, side);
            let is_always_present =
                if side == Side::Input { declared.required } else { declared.always_sent };
            let ty = if is_always_present { ty } else { ty.omissible() };
            let source = Source::Key { name: declared.name.clone(), required: declared.required };
            field(scope.take(&names::field(&declared.name)), &declared.docs, ty, source)
        };
        record.fields.iter().map(translated).collect()
    }

    /// Returns the fields of an enum with data, or the values of a plain enum if `side` is `None`.
    fn variants(&mut self, tagging: &Tagging, variants: &[Variant], side: Option<Side>) -> Vec<Field> {
        let mut scope = Scope::default();
        let translated = |Variant { name, docs, payload, .. }: &Variant| {
            let ty = match (payload, side) {
                // A null field means that the variant is not selected, so a nullable payload is wrapped in an
                // object.
                (Some(payload @ (types::Type::Optional(_) | types::Type::Any)), Some(side)) => {
                    self.named(payload, side)
                }
                (Some(payload), Some(side)) => self.ty(payload, side).non_null().clone(),
                _ => Type::Scalar(Scalar::Unit),
            };
            let wanted = if side.is_some() { names::field(name) } else { names::enum_value(name) };
            let source =
                Source::Variant { tagging: tagging.clone(), name: name.clone(), carries: payload.is_some() };
            field(scope.take(&wanted), docs, ty.omissible(), source)
        };
        variants.iter().map(translated).collect()
    }
}

fn scalar_of(integer: &Integer) -> Scalar {
    match (integer.bits, integer.signed) {
        (..32, _) | (32, true) => Scalar::Int,
        (32, false) => Scalar::UInt32,
        // Safe integers are numbers in JSON, and too large for `Int`.
        (33..64, _) => Scalar::Float,
        (64, true) => Scalar::Int64,
        (64, false) => Scalar::UInt64,
        (_, true) => Scalar::Int128,
        (_, false) => Scalar::UInt128,
    }
}
