//! Tests that erasure changes neither values nor errors.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
    marker::PhantomData,
    num::NonZeroU8,
};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeSeed, Visitor},
};

use crate::codec::{Codec, Json, Role, json_decoder};

#[derive(Debug, Serialize, Deserialize)]
struct Order {
    owner_id: Option<NonZeroU8>,
    total: Cents,
    steps: Vec<Step>,
    by_shelf: BTreeMap<i16, (char, bool)>,
    extra: Extra,
}

#[derive(Debug, Serialize, Deserialize)]
struct Cents(i128);

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum Step {
    Open,
    Note(String),
    Move(f32, ()),
    Pay { cents: u32 },
}

#[derive(Debug, Serialize, Deserialize)]
struct Extra {
    #[serde(flatten)]
    delivery: Delivery,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "by")]
enum Delivery {
    Post { days: u8 },
}

const ORDER: &str = r#"{"owner_id": 7 , "total": -5 , "by_shelf": { "-3" : [ "é" , true ] } , "unknown": [1] ,
    "steps": [ "Open" , {"Note": "a\nb" } , {"Move": [ 1.5 , null ] } , { "Pay" : { "cents" : 300 } } ] ,
    "extra": { "by" : "Post" , "days" : 2 } }"#;

/// The order, its prefixes, and the order with each word replaced by values of every type.
fn variations() -> Vec<String> {
    let replacements =
        ["", "null", "0", "-1", "1e30", "true", "\"x\"", "[]", "{}", "1,\"total\":1", "{\"ownerID\":"];
    let words: Vec<_> = ORDER.split(' ').collect();
    let mut texts = vec![ORDER.to_owned(), format!("{ORDER} 1")];
    for index in 0..words.len() {
        let before = words[..index].join(" ");
        let after = words[index + 1..].join(" ");
        texts.extend(replacements.map(|word| format!("{before} {word} {after}")));
        texts.push(before);
    }
    texts
}

fn outcome(result: Result<Order, impl Display>) -> Result<String, String> {
    result.map(|order| format!("{order:?}")).map_err(|error| error.to_string())
}

#[test]
fn the_json_codec_decodes_alike_in_debug_and_release_builds() {
    assert_eq!(Codec::Json.decode::<Order>(ORDER.as_bytes()).unwrap().total.0, -5);
    assert_eq!(Codec::Json.decode::<Vec<Json>>(b"[{ }]").unwrap()[0].as_str(), "{ }");
    for text in variations() {
        for role in [Role::Arguments, Role::Value] {
            let input = json_decoder::Input { bytes: text.as_bytes(), role, pass: None };
            let erased = super::decode(input, json_decoder::Input::read_erased);
            assert_eq!(outcome(erased), outcome(input.read(PhantomData)), "{text}");
        }
    }
}

#[test]
fn the_json_codec_encodes_as_serde_json() {
    let order: Order = serde_json::from_str(ORDER).unwrap();
    let value = (order, Json::empty());
    assert_eq!(Codec::Json.encode(&value).unwrap(), serde_json::to_vec(&value).unwrap());
    let invalid = [BTreeMap::from([((1, 2), 3)])];
    let expected = serde_json::to_vec(&invalid).unwrap_err().to_string();
    assert_eq!(Codec::Json.encode(&invalid).unwrap_err().to_string(), expected);
}

#[test]
fn a_binary_format_decodes_structs_by_name_and_by_position() {
    let order: Order = serde_json::from_str(ORDER).unwrap();
    for bytes in [rmp_serde::to_vec(&order).unwrap(), rmp_serde::to_vec_named(&order).unwrap()] {
        let format = &mut rmp_serde::Deserializer::new(bytes.as_slice());
        let decoded = super::decode(format, |format, seed| seed.deserialize(format));
        assert_eq!(outcome(decoded), Ok(format!("{order:?}")));
    }
}

/// Asks for a struct, but also accepts a string.
struct Name(String);

struct NameVisitor;

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct("Name", &["first", "last"], NameVisitor)
    }
}

impl Visitor<'_> for NameVisitor {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, text: &str) -> Result<Name, E> {
        Ok(Name(text.to_owned()))
    }
}

#[test]
fn a_format_may_ignore_the_hint() {
    let bytes = rmp_serde::to_vec("ada").unwrap();
    let format = &mut rmp_serde::Deserializer::new(bytes.as_slice());
    let name: Name = super::decode(format, |format, seed| seed.deserialize(format)).unwrap();
    assert_eq!(name.0, "ada");
}
