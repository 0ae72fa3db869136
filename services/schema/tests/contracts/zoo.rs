//! A contract with every kind of type and method, and ways to convert its values.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use qmesh::{Describe, Receiver, description::Description};
use qmesh_schema::{Contract, Form, Lock, Part, ValueError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

macro_rules! messages {
    ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)] $item)* };
}

messages! {
    /// The number on the ear.
    pub(crate) struct Id(pub(crate) u64);

    pub(crate) struct Nothing;

    /// What an animal eats.
    pub(crate) enum Diet {
        /// Only plants.
        Grass,
        Meat,
        Unspecified,
    }

    pub(crate) enum Cage {
        Open,
        /// Its radius.
        Round(f64),
        Box(u8, i64),
        Rooms { sizes: Vec<u64> },
        Shared(Vec<Id>),
        Maybe(Option<bool>),
    }

    pub(crate) struct Place {
        pub(crate) x: i64,
    }

    #[serde(tag = "type", rename_all = "snake_case")]
    pub(crate) enum Event {
        Born,
        Fed { grams: u64, note: Option<String> },
        Moved(Place),
    }

    #[serde(tag = "t", content = "c")]
    pub(crate) enum Sound {
        Silence,
        Word(String),
        Samples(Bytes),
    }

    #[serde(untagged)]
    pub(crate) enum Label {
        Number(u32),
        Text(String),
        Place(Place),
    }

    pub(crate) struct Tree {
        pub(crate) children: Vec<Self>,
    }

    pub(crate) struct Logged {
        pub(crate) at: u64,
        #[serde(flatten)]
        pub(crate) event: Event,
    }

    pub(crate) struct Numbers {
        pub(crate) small: (u8, i8, u16, i16),
        pub(crate) medium: (u32, i32),
        pub(crate) wide: (u64, i64),
        pub(crate) huge: (u128, i128),
        pub(crate) floats: (f32, f64),
    }

    pub(crate) struct Lists {
        pub(crate) grid: Vec<Vec<i32>>,
        pub(crate) holes: Vec<Option<String>>,
        pub(crate) maybe: Option<Vec<f32>>,
        pub(crate) set: BTreeSet<u8>,
        pub(crate) corner: [i16; 3],
        pub(crate) by_name: BTreeMap<String, Vec<Diet>>,
        pub(crate) by_number: BTreeMap<i32, Option<u64>>,
        pub(crate) raw: Vec<u8>,
    }

    /// One animal.
    pub(crate) struct Animal {
        pub(crate) id: Id,
        /// What the keepers call it.
        #[serde(rename = "pet-name")]
        pub(crate) name: String,
        pub(crate) initial: char,
        pub(crate) diet: Diet,
        pub(crate) cage: Cage,
        pub(crate) last: Option<Event>,
        pub(crate) sound: Sound,
        pub(crate) label: Label,
        #[serde(flatten)]
        pub(crate) place: Place,
        #[serde(default)]
        pub(crate) legs: u8,
        pub(crate) nothing: Nothing,
        pub(crate) notes: Value,
    }

    /// What the model cannot express, and names that Protobuf cannot take.
    pub(crate) struct Odd {
        pub(crate) open: Open,
        pub(crate) either: Either,
        pub(crate) forest: Forest,
        pub(crate) twice: Option<Option<u8>>,
        #[serde(rename = "1st")]
        pub(crate) first: bool,
        pub(crate) message: BTreeMap<String, MessageEntry>,
        pub(crate) a_b: Option<bool>,
        pub(crate) ab: Option<bool>,
        pub(crate) größe: Result<Größe, String>,
        pub(crate) google: Value,
    }

    pub(crate) struct Open {
        pub(crate) known: u8,
        #[serde(flatten)]
        pub(crate) rest: BTreeMap<String, Value>,
    }

    #[serde(untagged)]
    pub(crate) enum Either {
        Number(u64),
        Text(String),
    }

    pub(crate) struct Forest(pub(crate) Vec<Self>);

    pub(crate) struct MessageEntry {}

    #[serde(deny_unknown_fields)]
    pub(crate) struct Größe {
        #[schemars(range(min = 17, max = 4321))]
        pub(crate) centimetres: u64,
    }

    #[serde(untagged)]
    pub(crate) enum Maze {
        Left { next: Box<Self>, left: bool },
        Right { next: Box<Self>, right: bool },
        End(bool),
    }

    #[serde(untagged)]
    pub(crate) enum Point {
        Flat { x: u8 },
        Deep { x: u8, z: u8 },
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Secret;

/// Keeps animals.
#[qmesh::service(name = "city.Zoo")]
pub(crate) trait Zoo {
    /// Takes an animal in.
    async fn admit(&mut self, animal: Animal) -> Result<Animal, Diet>;
    async fn count(&self, numbers: Numbers, lists: Lists, tree: Tree, logged: Logged) -> u64;
    #[idempotent]
    async fn weigh(&self, id: u64, unit: Option<String>) -> Option<Vec<f64>>;
    async fn measure(&self, size: Größe, photo: Bytes) -> Point;
    async fn watch(&self) -> Receiver<Event>;
    async fn feed(&self, keeper: String, portions: Receiver<Vec<u32>>) -> u32;
    async fn chat(&self, sounds: Receiver<Sound>) -> Receiver<String>;
    #[oneway]
    async fn ring(&self, times: u8);
    async fn puzzle(&self, odd: Odd);
    async fn solve(&self, maze: Maze);
    async fn unlock(&self, secret: Secret);
}

pub(crate) fn description() -> Description {
    Description::of::<ZooContract>()
}

pub(crate) fn contract() -> Contract {
    Contract::new(description(), &Lock::default()).unwrap()
}

/// Converts one value of a call (`part`) from an external client's encoding (`form`) to the mesh codec.
pub(crate) fn to_mesh(
    contract: &Contract,
    method: &str,
    part: Part,
    form: Form,
    bytes: impl AsRef<[u8]>,
) -> Result<Bytes, ValueError> {
    contract.to_mesh(contract.method(method).unwrap(), part, form, Bytes::copy_from_slice(bytes.as_ref()))
}

/// Converts one value of a call (`part`) from the mesh codec to an external client's encoding (`form`).
pub(crate) fn from_mesh(
    contract: &Contract,
    method: &str,
    part: Part,
    form: Form,
    bytes: impl AsRef<[u8]>,
) -> Result<Bytes, ValueError> {
    contract.from_mesh(contract.method(method).unwrap(), part, form, Bytes::copy_from_slice(bytes.as_ref()))
}

pub(crate) fn parse(json: Result<Bytes, ValueError>) -> Value {
    serde_json::from_slice(&json.unwrap()).unwrap()
}

pub(crate) fn animal() -> Animal {
    Animal {
        id: Id(u64::MAX),
        name: "Ada".to_owned(),
        initial: 'ä',
        diet: Diet::Grass,
        cage: Cage::Box(2, i64::MIN),
        last: Some(Event::Moved(Place { x: -3 })),
        sound: Sound::Samples(Bytes::from_static(b"\xff\x00")),
        label: Label::Number(7),
        place: Place { x: 1 },
        legs: 4,
        nothing: Nothing,
        notes: json!({ "tame": [true, 1] }),
    }
}

/// [`animal`] in `Form::Json`.
pub(crate) fn animal_json() -> Value {
    json!({
        "id": "18446744073709551615",
        "pet-name": "Ada",
        "initial": "ä",
        "diet": "Grass",
        "cage": { "Box": [2, "-9223372036854775808"] },
        "last": { "type": "moved", "x": "-3" },
        "sound": { "t": "Samples", "c": "/wA=" },
        "label": 7,
        "x": "1",
        "legs": 4,
        "nothing": null,
        "notes": { "tame": [true, 1] },
    })
}
