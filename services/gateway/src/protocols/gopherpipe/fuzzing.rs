//! The fuzz target of the gob that GopherPipe's clients send.

use std::{collections::BTreeMap, sync::LazyLock};

use qmesh::{Describe, description::Description};
use qmesh_schema::{Contract, Form, Lock, Part};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::Value;

use super::{
    answer,
    arguments::{self, Signature},
    envelope::Envelope,
    gob::Stream,
};

/// Maximum size of an argument as JSON in this target.
const JSON_BYTES: usize = 64 << 10;

/// Covers every kind of type.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, Describe)]
pub(super) struct Tree {
    pub(super) id: u64,
    pub(super) user_name: String,
    pub(super) picture: Vec<u8>,
    pub(super) huge: i128,
    pub(super) pair: (f64, Option<bool>),
    pub(super) corners: [i8; 2],
    pub(super) sizes: BTreeMap<i32, Vec<Option<u16>>>,
    pub(super) colour: Option<Colour>,
    pub(super) kinds: Vec<Kind>,
    pub(super) event: Option<Event>,
    pub(super) label: Option<Label>,
    pub(super) api_children: Vec<Self>,
    pub(super) any: Value,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub(super) enum Colour {
    Red,
    Green,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub(super) enum Kind {
    Leaf,
    Named(Option<String>),
    Branch { count: i32 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
#[serde(tag = "type")]
pub(super) enum Event {
    Born,
    Fed { grams: u32 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
#[serde(untagged)]
pub(super) enum Label {
    Small(u8),
    Large(i32),
    Text(String),
}

/// Every method with the parameter `value` echoes it.
#[qmesh::service(name = "t")]
trait Mirror {
    async fn tree(&self, value: Tree) -> Tree;
    async fn any(&self, value: Value) -> Value;
    async fn text(&self, value: String) -> String;
    async fn flag(&self, value: bool) -> bool;
    async fn several(&self, id: i64, from: String, body: Option<String>);
}

/// The contract of the `Mirror` service.
pub(super) static MIRROR: LazyLock<Contract> = LazyLock::new(|| {
    Contract::new(Description::of::<MirrorContract>(), &Lock::default()).expect("the contract is valid")
});

/// Decodes the bytes as an envelope and as each method's argument, then repeats with the envelope's body.
///
/// # Panics
/// An envelope does not round-trip, an argument converts to invalid JSON, or a value that the contract
/// accepts cannot be encoded as a response.
pub fn gateway_gob(bytes: &[u8]) {
    convert(bytes);
    let Ok(stream) = Stream::open(bytes) else { return };
    let _skipped = stream.decoder().skip(stream.ty);
    let Ok(envelope) = Envelope::decode(&stream) else { return };
    let written = envelope.encode();
    let stream = Stream::open(&written).expect("an encoded envelope is valid gob");
    assert_eq!(Envelope::decode(&stream).as_ref(), Ok(&envelope));
    convert(envelope.body);
}

fn convert(body: &[u8]) {
    for method in MIRROR.methods() {
        let Ok(json) =
            arguments::to_json(MIRROR.types(), Signature::Parameters(&method.parameters), body, JSON_BYTES)
        else {
            continue;
        };
        serde_json::from_slice::<IgnoredAny>(&json).expect("the converted argument is valid JSON");
        let Ok(mesh_json) = MIRROR.to_mesh(method, Part::Arguments, Form::Json, json.into()) else {
            continue;
        };
        if !mesh_json.starts_with(br#"{"value":"#) {
            continue;
        }
        let value = mesh_json.slice(r#"{"value":"#.len()..mesh_json.len() - 1);
        if MIRROR.from_mesh(method, Part::Answer, Form::Json, value.clone()).is_err() {
            continue;
        }
        let gob = answer::to_gob(MIRROR.types(), &method.answer, MIRROR.converter(method), value);
        Stream::open(&gob.expect("a valid value encodes")).expect("the response is valid gob");
    }
}
