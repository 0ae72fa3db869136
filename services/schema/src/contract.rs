//! A contract whose description is resolved: its methods, its types and its Protobuf service.

mod binary;
mod from_proto;
mod from_rust;
pub(crate) mod marks;
pub(crate) mod signature;
mod unmarked;

use std::{collections::BTreeSet, fmt, sync::Arc};

use prost_reflect::{MessageDescriptor, ServiceDescriptor};
use qmesh::{
    Codec,
    description::{Description, MethodDescription},
};

use crate::{
    HttpRules, Lock,
    lock::numbers::Numbers,
    names::camel_case,
    types::{Record, Type, Types, from_schema::TYPE_STEPS_MAX},
};

/// Maximum methods in a described contract. A larger contract is rejected.
const CONTRACT_METHODS_MAX: usize = 4096;
/// Maximum nesting of arrays and objects in a schema. A deeper contract is rejected, because `contracts.lock`
/// cannot store much deeper nesting.
const SCHEMA_DEPTH_MAX: usize = 100;

/// A contract with its description resolved into methods, types and a Protobuf service.
#[derive(Clone, Debug)]
pub struct Contract {
    description: Description,
    types: Types,
    methods: Vec<Method>,
    rust_only: Vec<RustOnly>,
    protobuf: ServiceDescriptor,
    /// The lock's field numbers, updated with the fields that this description adds and removes.
    pub(crate) numbers: Numbers,
}

/// A method that external (non-Rust) clients can call.
#[derive(Clone, Debug)]
pub struct Method {
    /// The name in the mesh: `add_item`.
    pub name: Arc<str>,
    /// The name in paths and in Protobuf: `AddItem`.
    pub pascal_name: String,
    /// The name in JavaScript: `addItem`.
    pub camel_name: String,
    /// The doc comment.
    pub docs: String,
    /// The method takes a stream.
    pub upload: bool,
    /// The method returns a stream.
    pub download: bool,
    /// The caller gets no reply.
    pub one_way: bool,
    /// The method takes `&self`.
    pub reads_only: bool,
    /// A call may be repeated when its outcome is unknown.
    pub idempotent: bool,
    /// The method takes parameters and a stream. In protocols that send a call as one stream of messages, the
    /// first message is [`Part::Arguments`](crate::Part::Arguments).
    pub opens_with_arguments: bool,
    /// The parameters, without the stream.
    pub parameters: Record,
    /// The item of the stream that the method takes.
    pub upload_item: Option<Type>,
    /// The reply type, or the item type if the method returns a stream.
    pub answer: Type,
    /// The service's own error. A contract from a `.proto` file describes none.
    pub error: Option<Type>,
    /// The routes from the option `google.api.http`. Only a `.proto` file can declare them.
    pub http: HttpRules,
    /// Whether a `get` route makes the method a GraphQL query. It also stays a mutation, for clients that
    /// were written before the route counted.
    pub(crate) is_query_and_mutation: bool,
    /// The method is marked `#[writes]`: it changes data although it takes `&self`. Neither a `GET` nor
    /// a live query may call it.
    pub is_shared_write: bool,
    /// Whether such a write also remains a GraphQL query.
    pub(crate) keeps_query: bool,
    pub(crate) messages: Option<Messages>,
    /// Whether the method can be called in `msgpack-exact`.
    pub(crate) allows_binary: bool,
}

/// The Protobuf messages of a method. Always set once [`Contract::new`] has returned.
#[derive(Clone, Debug)]
pub(crate) struct Messages {
    pub(crate) request: MessageDescriptor,
    pub(crate) response: MessageDescriptor,
    pub(crate) error: Option<MessageDescriptor>,
}

/// A method that only Rust clients can call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RustOnly {
    /// The name in the mesh.
    pub name: String,
    /// The types that do not derive `Describe`, as the contract spells them.
    pub lacking: Vec<String>,
}

/// A description that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ContractError {
    /// The description exceeds a limit.
    #[error(
        "the contract is too large: it may have at most {CONTRACT_METHODS_MAX} methods, about \
         {TYPE_STEPS_MAX} types and fields, and schemas of {SCHEMA_DEPTH_MAX} levels; split it into several \
         contracts"
    )]
    TooLarge,
    /// Two methods, or two parameters of a method, have the same name.
    #[error("the description has the name {0:?} twice")]
    Duplicate(String),
    /// The Protobuf files do not define the service or method with the given name.
    #[error("the Protobuf files of the description do not have {0:?}")]
    NotInFiles(String),
    /// The Protobuf files are not valid.
    #[error("the contract is not valid Protobuf: {0}")]
    Protobuf(String),
}

// === impl Contract ===

impl Contract {
    /// Resolves a description, taking Protobuf field numbers from the lock. A field that is not in the lock
    /// gets the number that [`Lock::update`] would assign.
    ///
    /// # Errors
    /// The description exceeds a limit or contradicts itself.
    pub fn new(description: Description, lock: &Lock) -> Result<Self, ContractError> {
        if description.methods.len() > CONTRACT_METHODS_MAX || is_too_deep(&description) {
            return Err(ContractError::TooLarge);
        }
        refuse_duplicates(description.methods.iter().map(|method| &method.name))?;
        for method in &description.methods {
            refuse_duplicates(method.parameters.iter().map(|parameter| &parameter.name))?;
        }
        let numbers = lock.numbers(&description.service);
        match description.protobuf.clone() {
            Some(origin) => from_proto::resolve(description, &origin, numbers),
            None => from_rust::resolve(description, numbers),
        }
    }

    /// The name of the service in the mesh.
    pub fn name(&self) -> &str {
        &self.description.service
    }

    /// The doc comment of the contract.
    pub fn docs(&self) -> &str {
        &self.description.docs
    }

    /// The description that the contract was built from.
    pub fn description(&self) -> &Description {
        &self.description
    }

    /// The named types that the methods use.
    pub fn types(&self) -> &Types {
        &self.types
    }

    /// The methods that external (non-Rust) clients can call.
    pub fn methods(&self) -> &[Method] {
        &self.methods
    }

    /// Looks up one of the [`methods`](Self::methods) by its `name`, `pascal_name` or `camel_name`.
    pub fn method(&self, name: &str) -> Option<&Method> {
        let methods = || self.methods.iter();
        methods()
            .find(|method| method.pascal_name == name)
            .or_else(|| methods().find(|method| *method.name == *name))
            .or_else(|| methods().find(|method| method.camel_name == name))
    }

    /// The methods that only Rust clients can call.
    pub fn rust_only(&self) -> &[RustOnly] {
        &self.rust_only
    }

    /// Whether the whole contract is marked `internal`. It then has no [`methods`](Self::methods).
    pub fn is_internal(&self) -> bool {
        self.description.mark("internal").is_some()
    }

    /// What external clients should use instead of an internal or Rust-only method, if the contract says so.
    pub fn advice(&self, method: &str) -> Option<&str> {
        marks::advice(&self.description, method)
    }

    /// Explains why external clients cannot call a method. `None` if they can, or if it does not exist.
    pub fn why_unavailable(&self, method: &str) -> Option<String> {
        let rust_only = self.rust_only.iter().find(|it| it.name == method);
        rust_only.map(|it| self.explain(it)).or_else(|| {
            let exists = self.description.methods.iter().any(|it| it.name == method);
            let advice = self.advice(method).unwrap_or("only members of the mesh can call it");
            (exists && marks::is_internal(&self.description, method))
                .then(|| format!("{method} is internal: {advice}."))
        })
    }

    /// A sentence about a Rust-only method, with the contract's advice if it has any.
    pub fn explain(&self, method: &RustOnly) -> String {
        let advised = |advice| format!("{} works from Rust only: {advice}.", method.name);
        self.advice(&method.name).map_or_else(|| method.to_string(), advised)
    }

    /// The service whose changes alter the responses of this one. By default, that is the service itself.
    pub fn changes_with(&self) -> &str {
        marks::changes_with(&self.description).unwrap_or_else(|| self.name())
    }

    /// The gRPC service descriptor, in its own descriptor pool.
    pub fn protobuf(&self) -> &ServiceDescriptor {
        &self.protobuf
    }

    /// The codec of calls in the mesh.
    pub fn codec(&self) -> Codec {
        if self.description.protobuf.is_some() { Codec::Protobuf } else { Codec::Json }
    }
}

// === impl Method ===

impl Method {
    /// Creates a method whose parameters and reply type are not filled in yet.
    fn new(description: &Description, described: &MethodDescription, pascal_name: String) -> Self {
        let writes = marks::writes(description, described);
        Self {
            name: described.name.as_str().into(),
            camel_name: camel_case(&pascal_name),
            pascal_name,
            docs: described.docs.clone(),
            upload: described.upload.is_some(),
            download: described.download,
            one_way: described.one_way,
            reads_only: !described.exclusive,
            idempotent: described.idempotent,
            opens_with_arguments: false,
            parameters: Record::default(),
            upload_item: None,
            answer: Type::Unit,
            error: None,
            http: HttpRules::default(),
            is_query_and_mutation: false,
            is_shared_write: writes.is_some(),
            keeps_query: writes == Some("keep_query"),
            messages: None,
            allows_binary: false,
        }
    }
}

// === impl RustOnly ===

impl fmt::Display for RustOnly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} works from Rust only: derive `Describe` for {}.", self.name, self.lacking.join(" and "))
    }
}

fn refuse_duplicates<'a>(mut names: impl Iterator<Item = &'a String>) -> Result<(), ContractError> {
    let mut seen = BTreeSet::new();
    names.find(|name| !seen.insert(*name)).map_or(Ok(()), |name| Err(ContractError::Duplicate(name.clone())))
}

fn is_too_deep(description: &Description) -> bool {
    fn exceeds(value: &serde_json::Value, levels: usize) -> bool {
        let mut inner = value
            .as_array()
            .into_iter()
            .flatten()
            .chain(value.as_object().into_iter().flat_map(|map| map.values()));
        inner.any(|inner| levels == 0 || exceeds(inner, levels - 1))
    }
    let method_types = description.methods.iter().flat_map(from_rust::type_descriptions);
    let mut schemas =
        method_types.filter_map(|ty| ty.schema.as_ref()).chain(description.definitions.values());
    schemas.any(|schema| exceeds(schema, SCHEMA_DEPTH_MAX))
}
