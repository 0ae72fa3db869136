//! The type information that `#[qmesh::service]` generates for a contract, and its conversion to a
//! [`Description`].

use std::{collections::BTreeMap, marker::PhantomData, ops::Deref};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value};

use super::{
    Description, MethodDescription, ParameterDescription, TypeDescription, merge, names::Names,
    remotes::Level,
};
use crate::call::Method;

/// The doc comments and types of a contract.
#[derive(Debug)]
pub struct Outline {
    /// The `doc` attributes of the trait.
    pub docs: &'static [&'static str],
    /// The methods, in the order of the trait.
    pub methods: Vec<MethodOutline>,
}

/// The doc comments and types of a method.
#[derive(Debug)]
pub struct MethodOutline {
    /// The `doc` attributes of the method.
    pub docs: &'static [&'static str],
    /// The parameters by name, without the stream.
    pub parameters: Vec<(&'static str, TypeOutline)>,
    /// The item of the stream that the method takes.
    pub upload: Option<TypeOutline>,
    /// The `Ok` value, or the item of the stream that the method returns.
    pub answer: TypeOutline,
    /// The service's own error.
    pub error: Option<TypeOutline>,
}

/// A type, and the function that generates its schema if it has one.
#[derive(Debug)]
pub struct TypeOutline {
    rust: &'static str,
    schema: Option<fn(&mut SchemaGenerator) -> Schema>,
}

/// The `.proto` files that a contract was generated from.
#[derive(Clone, Copy, Debug)]
pub struct ProtobufFiles {
    /// The full name of the service in the files.
    pub service: &'static str,
    /// An encoded `FileDescriptorSet`.
    pub files: &'static [u8],
}

/// Detects at compile time whether `T` has a schema. If not, method resolution skips [`Probe::outline`] and
/// reaches [`RustOnly::outline`] through `Deref`.
#[derive(Debug)]
pub struct Probe<T>(PhantomData<T>);

/// The `Deref` target of a [`Probe`], used for types without a schema.
#[derive(Debug)]
pub struct RustOnly;

/// The schema generators for deserialization and serialization.
struct Generators {
    reading: SchemaGenerator,
    writing: SchemaGenerator,
    /// The stable names for the definitions of `reading`.
    read_names: Names,
    /// The stable names for the definitions of `writing`.
    written_names: Names,
}

impl Outline {
    /// Builds the description of the service `name` with the method table `methods`.
    pub(crate) fn describe(&self, name: &str, methods: &[Method], level: Level) -> Description {
        // schemars numbers same-named types that lack the `Describe` derive in the order of first use.
        // Sorting by name keeps those numbers stable when methods or parameters are reordered.
        let by_name: BTreeMap<_, _> = methods.iter().map(|method| method.name).zip(&self.methods).collect();
        let mut generators = Generators::new(by_name.into_values().flat_map(MethodOutline::types), level);
        let methods = methods.iter().zip(&self.methods);
        let methods = methods.map(|(method, outline)| outline.describe(method, &mut generators)).collect();
        let definitions = generators.into_definitions();
        Description {
            service: name.to_owned(),
            docs: doc_text(self.docs),
            methods,
            definitions,
            protobuf: None,
        }
    }
}

impl MethodOutline {
    /// Returns all types of the method, with the parameters sorted by name.
    fn types(&self) -> impl Iterator<Item = &TypeOutline> {
        let parameters: BTreeMap<_, _> = self.parameters.iter().map(|(name, ty)| (name, ty)).collect();
        parameters.into_values().chain(&self.upload).chain([&self.answer]).chain(&self.error)
    }

    fn describe(&self, method: &Method, generators: &mut Generators) -> MethodDescription {
        let parameter = |(name, ty): &(&str, TypeOutline)| ParameterDescription {
            name: (*name).to_owned(),
            ty: generators.describe(ty),
        };
        MethodDescription {
            name: method.name.to_owned(),
            docs: doc_text(self.docs),
            signature: method.to_string(),
            parameters: self.parameters.iter().map(parameter).collect(),
            upload: self.upload.as_ref().map(|ty| generators.describe(ty)),
            answer: generators.describe(&self.answer),
            error: self.error.as_ref().map(|ty| generators.describe(ty)),
            download: method.download,
            one_way: method.one_way,
            idempotent: method.idempotent,
            exclusive: method.exclusive,
        }
    }
}

impl Generators {
    /// Creates generators with definitions for all these types.
    fn new<'a>(types: impl Iterator<Item = &'a TypeOutline>, level: Level) -> Self {
        let mut reading = level.settings().for_deserialize().into_generator();
        let mut writing = level.settings().for_serialize().into_generator();
        for schema_of in types.filter_map(|ty| ty.schema) {
            schema_of(&mut reading);
            schema_of(&mut writing);
        }
        let [read_names, written_names] = Names::of([reading.definitions(), writing.definitions()]);
        Self { reading, writing, read_names, written_names }
    }

    fn describe(&mut self, ty: &TypeOutline) -> TypeDescription {
        let schema = ty.schema.map(|schema_of| {
            merge::schemas(
                self.read_names.schema(schema_of(&mut self.reading).into()),
                self.written_names.schema(schema_of(&mut self.writing).into()),
            )
        });
        TypeDescription { rust: ty.rust.to_owned(), schema }
    }

    fn into_definitions(mut self) -> Map<String, Value> {
        merge::by_name(
            self.read_names.definitions(self.reading.take_definitions(true)),
            self.written_names.definitions(self.writing.take_definitions(true)),
        )
    }
}

/// Joins `doc` attributes, and removes their common indentation.
fn doc_text(docs: &[&str]) -> String {
    let joined = docs.join("\n");
    let indentation = |line: &str| line.bytes().take_while(|&byte| byte == b' ').count();
    let common_indentation =
        joined.lines().filter(|line| !line.trim().is_empty()).map(indentation).min().unwrap_or(0);
    let lines: Vec<_> =
        joined.lines().map(|line| line.get(common_indentation..).unwrap_or_default().trim_end()).collect();
    lines.join("\n").trim_matches('\n').to_owned()
}

/// Creates the probe for a type.
#[must_use]
pub const fn probe<T>() -> Probe<T> {
    Probe(PhantomData)
}

impl<T: JsonSchema> Probe<T> {
    /// The outline of a type with a schema.
    #[must_use]
    pub fn outline(&self, rust: &'static str) -> TypeOutline {
        TypeOutline { rust, schema: Some(SchemaGenerator::subschema_for::<T>) }
    }
}

impl RustOnly {
    /// The outline of a type without a schema.
    #[must_use]
    pub const fn outline(&self, rust: &'static str) -> TypeOutline {
        TypeOutline { rust, schema: None }
    }
}

// === impl Probe ===

impl<T> Deref for Probe<T> {
    type Target = RustOnly;

    fn deref(&self) -> &RustOnly {
        &RustOnly
    }
}
