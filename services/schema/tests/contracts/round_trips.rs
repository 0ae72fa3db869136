//! Random values round-trip through each encoding for external clients (each `Form`).

use std::fmt::Debug;

use bytes::Bytes;
use proptest::{
    collection::{btree_map, btree_set, vec},
    num, option,
    prelude::*,
};
use qmesh::{Codec, description::Description};
use qmesh_schema::{Contract, Form, Format, Lock, Part};
use qmesh_test_support::{seeded, size};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::zoo::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct CountArguments {
    numbers: Numbers,
    lists: Lists,
    tree: Tree,
    logged: Logged,
}

/// The arguments of [`Keeper::keep`], and its reply.
#[derive(Debug, PartialEq, Serialize, Deserialize, qmesh::Describe)]
struct Kept {
    cage: Cage,
    sound: Sound,
    label: Label,
    logged: Logged,
    lists: Lists,
    floats: (f32, f64),
    nothing: Nothing,
}

#[qmesh::service(name = "city.Keeper")]
trait Keeper {
    async fn keep(&self, kept: Kept) -> Kept;
}

#[test]
fn the_binary_codec_agrees_with_serde_and_with_json_in_each_format() {
    let contract = Contract::new(Description::of::<KeeperContract>(), &Lock::default()).unwrap();
    let json = contract.converter(&contract.methods()[0]);
    let binary = json.prefer_binary();
    assert_eq!(binary.codec(), Codec::Exact);
    seeded::run_sized(
        &(animals(), lists(), events(), (floats(), doubles())),
        |(animal, lists, event, floats)| {
            let Animal { id: Id(at), cage, sound, label, nothing, .. } = animal;
            let kept = Kept { cage, sound, label, logged: Logged { at, event }, lists, floats, nothing };
            for format in [Format::Json, Format::Protobuf, Format::ProtoJson, Format::Cbor, Format::GoJson] {
                let [from_json, from_binary] = [json, binary].map(|converter| {
                    converter
                        .to_client(Part::Answer, format, converter.codec().encode(&kept).unwrap().into())
                        .unwrap()
                });
                assert_eq!(from_binary, from_json, "{format:?}");
                let back = binary.to_mesh(Part::Answer, format, from_binary).unwrap();
                assert_eq!(Codec::Exact.decode::<Kept>(&back).unwrap(), kept, "{format:?}");
            }
        },
    );
}

#[test]
fn methods_with_untyped_or_128_bit_values_stay_in_json() {
    let contract = contract();
    let is_binary = |method| contract.converter(method).prefer_binary().codec() == Codec::Exact;
    let in_json: Vec<_> =
        contract.methods().iter().filter(|method| !is_binary(method)).map(|it| &*it.name).collect();
    assert_eq!(in_json, ["admit", "count", "puzzle"]);
}

#[test]
fn animals_round_trip_in_each_form() {
    let contract = contract();
    seeded::run_sized(&animals(), |animal| assert_round_trips(&contract, "admit", Part::Answer, &animal));
}

#[test]
fn numbers_and_collections_round_trip_in_each_form() {
    let contract = contract();
    let trees = Just(Tree { children: Vec::new() })
        .prop_recursive(4, 8, 3, |tree| vec(tree, 0..3).prop_map(|children| Tree { children }));
    seeded::run_sized(
        &(numbers(), lists(), trees, any::<u64>(), events()),
        |(numbers, lists, tree, at, event)| {
            assert_round_trips(
                &contract,
                "count",
                Part::Arguments,
                &CountArguments { numbers, lists, tree, logged: Logged { at, event } },
            );
        },
    );
}

#[test]
fn non_message_values_round_trip_in_each_form() {
    let contract = contract();
    let values = (option::of(vec(doubles(), 0..20)), vec(any::<u32>(), 0..40), diets(), sounds());
    seeded::run_sized(&values, |(weights, portion, diet, sound)| {
        assert_round_trips(&contract, "weigh", Part::Answer, &weights);
        assert_round_trips(&contract, "feed", Part::UploadItem, &portion);
        assert_round_trips(&contract, "admit", Part::Error, &diet);
        assert_round_trips(&contract, "chat", Part::UploadItem, &sound);
    });
}

/// Asserts that a value round-trips through a worker that serves it, and through one that calls with it.
fn assert_round_trips_through_workers<T: Debug + PartialEq + Serialize + DeserializeOwned>(
    contract: &Contract,
    method: &str,
    part: Part,
    value: &T,
) {
    for codec in [Codec::Exact, Codec::MessagePack, Codec::Json] {
        let converter = contract.converter(contract.method(method).unwrap()).with_codec(codec);
        let sent = Bytes::from(codec.encode(value).unwrap());
        for format in [Format::MessagePack, Format::JsMessagePack] {
            let served = converter.to_handler(part, format, sent.clone()).unwrap();
            assert_eq!(converter.to_client(part, format, sent.clone()).unwrap(), served);
            let back = converter.from_handler(part, format, served.clone()).unwrap();
            assert_eq!(&codec.decode::<T>(&back).unwrap(), value, "{codec:?}, {format:?}");
            assert_eq!(converter.to_mesh(part, format, served).unwrap(), back);
        }
    }
}

/// Asserts that a value round-trips through each form. `ProtoJson` follows the descriptors, so this also
/// checks that the conversions match them.
fn assert_round_trips<T: Debug + PartialEq + Serialize + DeserializeOwned>(
    contract: &Contract,
    method: &str,
    part: Part,
    value: &T,
) {
    assert_round_trips_through_workers(contract, method, part, value);
    for form in [Form::Json, Form::Protobuf, Form::ProtoJson] {
        let client_value =
            from_mesh(contract, method, part, form, serde_json::to_vec(value).unwrap()).unwrap();
        let back = to_mesh(contract, method, part, form, &client_value).unwrap();
        assert_eq!(&serde_json::from_slice::<T>(&back).unwrap(), value, "{form:?}: {client_value:?}");
    }
}

fn animals() -> impl Strategy<Value = Animal> {
    let cages = prop_oneof![
        Just(Cage::Open),
        doubles().prop_map(Cage::Round),
        any::<(u8, i64)>().prop_map(|(one, other)| Cage::Box(one, other)),
        vec(any::<u64>(), 0..20).prop_map(|sizes| Cage::Rooms { sizes }),
        vec(any::<u64>().prop_map(Id), 0..3).prop_map(Cage::Shared),
        any::<Option<bool>>().prop_map(Cage::Maybe),
    ];
    let labels = prop_oneof![
        any::<u32>().prop_map(Label::Number),
        texts().prop_map(Label::Text),
        any::<i64>().prop_map(|x| Label::Place(Place { x })),
    ];
    let scalars = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        Just(Value::from(0.5)),
        texts().prop_map(Value::from)
    ];
    let notes = scalars.prop_recursive(3, 8, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Value::from),
            vec((texts(), inner), 0..3).prop_map(Value::from_iter),
        ]
    });
    (any::<(u64, char, i64, u8)>(), texts(), diets(), cages, option::of(events()), sounds(), labels, notes)
        .prop_map(|((id, initial, x, legs), name, diet, cage, last, sound, label, notes)| Animal {
            id: Id(id),
            name,
            initial,
            diet,
            cage,
            last,
            sound,
            label,
            place: Place { x },
            legs,
            nothing: Nothing,
            notes,
        })
}

fn numbers() -> impl Strategy<Value = Numbers> {
    let wide = prop_oneof![any::<(u64, i64)>(), Just((u64::MAX, i64::MIN)), Just((0, 0))];
    let huge = prop_oneof![any::<(u128, i128)>(), Just((u128::MAX, i128::MIN)), Just((0, 0))];
    (any::<(u8, i8, u16, i16)>(), any::<(u32, i32)>(), wide, huge, (floats(), doubles()))
        .prop_map(|(small, medium, wide, huge, floats)| Numbers { small, medium, wide, huge, floats })
}

fn lists() -> impl Strategy<Value = Lists> {
    (
        vec(vec(any::<i32>(), 0..3), 0..3),
        vec(option::of(texts()), 0..3),
        option::of(vec(floats(), 0..3)),
        btree_set(any::<u8>(), 0..3),
        any::<[i16; 3]>(),
        btree_map(texts(), vec(diets(), 0..3), 0..3),
        btree_map(any::<i32>(), any::<Option<u64>>(), 0..3),
        vec(any::<u8>(), 0..200),
    )
        .prop_map(|(grid, holes, maybe, set, corner, by_name, by_number, raw)| Lists {
            grid,
            holes,
            maybe,
            set,
            corner,
            by_name,
            by_number,
            raw,
        })
}

fn events() -> impl Strategy<Value = Event> {
    prop_oneof![
        Just(Event::Born),
        (any::<u64>(), option::of(texts())).prop_map(|(grams, note)| Event::Fed { grams, note }),
        any::<i64>().prop_map(|x| Event::Moved(Place { x })),
    ]
}

fn sounds() -> impl Strategy<Value = Sound> {
    prop_oneof![
        Just(Sound::Silence),
        texts().prop_map(Sound::Word),
        vec(any::<u8>(), 0..9).prop_map(|bytes| Sound::Samples(bytes.into()))
    ]
}

fn diets() -> impl Strategy<Value = Diet> {
    prop_oneof![Just(Diet::Grass), Just(Diet::Meat), Just(Diet::Unspecified)]
}

fn texts() -> impl Strategy<Value = String> {
    vec(any::<char>(), 0..5).prop_map(String::from_iter)
}

fn floats() -> impl Strategy<Value = f32> {
    num::f32::NORMAL | num::f32::SUBNORMAL | num::f32::ZERO | num::f32::POSITIVE | num::f32::NEGATIVE
}

fn doubles() -> impl Strategy<Value = f64> {
    num::f64::NORMAL | num::f64::SUBNORMAL | num::f64::ZERO | num::f64::POSITIVE | num::f64::NEGATIVE
}

size::also_in_full!(
    numbers_and_collections_round_trip_in_each_form,
    the_binary_codec_agrees_with_serde_and_with_json_in_each_format,
    animals_round_trip_in_each_form,
    non_message_values_round_trip_in_each_form
);
