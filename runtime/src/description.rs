//! A contract as data: its methods, their types as JSON Schema, and its doc comments.
//!
//! A type is described if it derives [`Describe`](crate::Describe). A contract also compiles without that
//! derive, but the type then has no [schema](TypeDescription::schema).
//! [`Node::describe`](crate::Node::describe) fetches the description of a running service.

pub(crate) mod field;
mod merge;
pub(crate) mod names;
pub(crate) mod outline;
pub(crate) mod remotes;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use remotes::REMOTE_FORMAT;

/// A machine-readable description of a contract, for programs that were not compiled against it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    /// The name of the service, such as `shop.Cart`.
    pub service: String,
    /// The doc comment of the trait.
    pub docs: String,
    /// The methods, in the order of the trait.
    pub methods: Vec<MethodDescription>,
    /// The named types, as JSON Schema 2020-12. Schemas refer to them as `#/$defs/NAME`. A definition accepts
    /// both serde's input and its output. `Page<Item>` is named `PageOfItem`, and `old::Id` is named `OldId`
    /// if `new::Id` also exists.
    pub definitions: Map<String, Value>,
    /// Set if the contract was generated from a `.proto` file. The service then accepts the `protobuf` codec.
    pub protobuf: Option<ProtobufOrigin>,
}

/// The name of the definition that marks a service with entities. No Rust type can have this name.
const ENTITY_KEY: &str = "qmesh.EntityKey";

/// The name of the definition that describes the stored state of a durable service.
const STATE: &str = "qmesh.State";
/// The keyword of that definition which holds the [`StateDescription`].
const STATE_KEYWORD: &str = "x-qmesh-state";

/// The name of the definition that holds the [marks](Description::mark), and their keyword in it.
const MARKS: (&str, &str) = ("qmesh.Marks", "x-qmesh-marks");

/// The stored state of a [durable](crate::Server::durable) service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateDescription {
    /// The version that the service writes.
    pub version: u32,
    /// The earlier versions that it [converts](crate::Server::migrate).
    pub migrates: Vec<u32>,
    /// The JSON Schema of the current version, without names and documentation.
    pub shape: Value,
}

impl StateDescription {
    /// Describes the state of a [raw service](crate::raw::RawServer::durable).
    #[must_use]
    pub const fn new(version: u32, migrates: Vec<u32>, shape: Value) -> Self {
        Self { version, migrates, shape }
    }
}

impl Description {
    /// Returns a [mark](macro@crate::service#marks-for-external-clients) of the contract, such as `advice`, or
    /// of a method, such as `advice/add_item`. A mark without a value is empty.
    #[must_use]
    pub fn mark(&self, name: &str) -> Option<&str> {
        self.definitions.get(MARKS.0)?[MARKS.1][name].as_str()
    }

    /// Replaces all [marks](Self::mark), for a service without a Rust contract.
    #[must_use]
    pub fn with_marks(mut self, marks: &[(&str, &str)]) -> Self {
        let schema =
            serde_json::json!({ "type": "string", MARKS.1: Value::from_iter(marks.iter().copied()) });
        self.definitions.remove(MARKS.0);
        self.definitions.extend((!marks.is_empty()).then(|| (MARKS.0.to_owned(), schema)));
        self
    }

    /// The stored state, if the service is durable. It is `qmesh.State` in the [definitions](Self::definitions).
    #[must_use]
    pub fn state(&self) -> Option<StateDescription> {
        serde_json::from_str(self.definitions.get(STATE)?[STATE_KEYWORD].as_str()?).ok()
    }

    /// Adds the state as a string, so that tools do not take its schema for a type of the contract.
    pub(crate) fn set_state(&mut self, state: &StateDescription) {
        let state = serde_json::json!(state).to_string();
        self.definitions
            .insert(STATE.to_owned(), serde_json::json!({ "type": "string", STATE_KEYWORD: state }));
    }

    /// Whether the service has [an entity for each key](crate::Server::per_key), so that each call needs a key.
    /// Such a service adds `qmesh.EntityKey` to its [definitions](Self::definitions).
    #[must_use]
    pub fn has_entities(&self) -> bool {
        self.definitions.contains_key(ENTITY_KEY)
    }

    pub(crate) fn mark_entities(&mut self) {
        self.definitions.insert(ENTITY_KEY.to_owned(), serde_json::json!({ "type": "string" }));
    }
}

/// The `.proto` files that a contract was generated from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProtobufOrigin {
    /// The full name of the service in the files.
    pub service: String,
    /// An encoded `FileDescriptorSet`, with imports and comments.
    pub files: Vec<u8>,
}

/// One method of a contract.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MethodDescription {
    /// The name in the trait, such as `add_item`.
    pub name: String,
    /// The doc comment of the method.
    pub docs: String,
    /// The signature, which the caller and the service compare for compatibility.
    pub signature: String,
    /// The parameters in declaration order, excluding the context and the stream.
    pub parameters: Vec<ParameterDescription>,
    /// The item type of the stream that the method takes.
    pub upload: Option<TypeDescription>,
    /// The `Ok` type, or the stream's item type if `download` is set. For `()` and for one-way methods, the
    /// schema is `null`.
    pub answer: TypeDescription,
    /// The service's own error, if the method returns a `Result`.
    pub error: Option<TypeDescription>,
    /// Whether the method returns a stream.
    pub download: bool,
    /// Whether the method is one-way, with no reply.
    pub one_way: bool,
    /// Whether a call may be retried when its outcome is unknown.
    pub idempotent: bool,
    /// Whether the method takes `&mut self`, so that it runs exclusively and may change the service's state.
    pub exclusive: bool,
}

/// One parameter of a method.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ParameterDescription {
    /// The name, which is the parameter's key in JSON.
    pub name: String,
    /// The type.
    pub ty: TypeDescription,
}

/// A type that a method takes or returns.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TypeDescription {
    /// The type as written in the contract.
    pub rust: String,
    /// The JSON Schema. A type that does not derive `Describe` has none, and is usable only from Rust.
    pub schema: Option<Value>,
}
