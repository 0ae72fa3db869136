//! The JSON encoding for external clients (`Form::Json`), and the input that it rejects. `Part::Answer`
//! selects a method's reply.

use qmesh_schema::{Form, Part};
use serde_json::{Value, json};

use crate::zoo::*;

fn arguments(method: &str, json: &str) -> Result<String, String> {
    let converted = to_mesh(&contract(), method, Part::Arguments, Form::Json, json);
    converted.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap()).map_err(|error| error.to_string())
}

#[test]
fn wide_integers_are_strings_and_bytes_are_base64() {
    let reply =
        from_mesh(&contract(), "admit", Part::Answer, Form::Json, serde_json::to_vec(&animal()).unwrap());
    assert_eq!(parse(reply), animal_json());
}

#[test]
fn a_wide_integer_is_read_from_a_string_or_a_number_without_rounding() {
    for (given, read) in [
        ("\"9007199254740993\"", "9007199254740993"),
        ("9007199254740993", "9007199254740993"),
        ("9007199254740993.0", "9007199254740993"),
        ("1.5e18", "1500000000000000000"),
        ("1200e-2", "12"),
        ("-0.0", "0"),
    ] {
        assert_eq!(
            arguments("weigh", &format!(r#" {{ "id" : {given} }} "#)).unwrap(),
            format!(r#"{{"id":{read}}}"#)
        );
    }
    for wrong in [
        "18446744073709551616",
        "-1",
        "1.5",
        "1e99999999999999999999",
        "\"+1\"",
        "\"01\"",
        "\"1.0\"",
        "\"\"",
        "null",
    ] {
        let error = arguments("weigh", &format!(r#"{{"id":{wrong}}}"#)).unwrap_err();
        assert_eq!(error, format!("id: expected an integer from 0 to 18446744073709551615, found {wrong}"));
    }
}

#[test]
fn an_error_names_the_path_of_the_field() {
    for (field, value, error) in [
        ("legs", json!(256), "animal.legs: expected an integer from 0 to 255, found 256"),
        ("legs", json!("4"), "animal.legs: expected an integer from 0 to 255, found \"4\""),
        ("initial", json!("ab"), "animal.initial: expected exactly 1 characters, found 2"),
        ("diet", json!("Fish"), "animal.diet: expected one of Meat, Unspecified, Grass, found \"Fish\""),
        ("cage", json!({ "Box": [1] }), "animal.cage.Box: expected exactly 2 items, found 1"),
        (
            "cage",
            json!({ "Rooms": { "sizes": [1, true] } }),
            "animal.cage.Rooms.sizes[1]: expected an integer",
        ),
        ("cage", json!("Round"), "animal.cage: expected {\"Round\": …}"),
        ("cage", json!({ "Round": 1, "Shared": [] }), "animal.cage: expected one variant, found 2"),
        ("last", json!({ "x": 1 }), "animal.last.type: the field is missing"),
        ("last", json!({ "type": "fed" }), "animal.last.grams: the field is missing"),
        ("sound", json!({ "t": "Samples", "c": "AA==AA==" }), "animal.sound.c: expected a string in base64"),
        ("label", json!([]), "animal.label: expected a value of one of the types Uint32, String, Place"),
    ] {
        let mut animal = animal_json();
        animal[field] = value;
        let found = arguments("admit", &json!({ "animal": animal }).to_string()).unwrap_err();
        assert!(found.starts_with(error), "{found}");
    }
    assert_eq!(arguments("weigh", r#"{"id":1,"id":2}"#).unwrap_err(), "id: the field is given twice");
    assert_eq!(arguments("weigh", "").unwrap_err(), "id: the field is missing");
    assert!(arguments("weigh", r#"{"id":1} x"#).unwrap_err().starts_with("this is not JSON"));
}

#[test]
fn unknown_fields_are_ignored_unless_the_type_or_the_method_refuses_them() {
    let mut animal = animal_json();
    animal["wings"] = 2.into();
    assert!(!arguments("admit", &json!({ "animal": animal }).to_string()).unwrap().contains("wings"));
    assert_eq!(
        arguments("weigh", r#"{"id":1,"units":"g"}"#).unwrap_err(),
        "units: unknown field; the fields are: id, unit"
    );
    let size = |size: Value| arguments("measure", &json!({ "size": size, "photo": "" }).to_string());
    assert!(
        size(json!({ "centimetres": 17, "inches": 1 }))
            .unwrap_err()
            .starts_with("size.inches: unknown field")
    );
    assert!(size(json!({ "centimetres": 16 })).unwrap_err().contains("from 17 to 4321"));
}

#[test]
fn a_key_that_differs_from_an_absent_field_only_in_case_or_separators_is_rejected() {
    for (field, value, expected) in [
        ("petName", json!("Bo"), "animal.petName: unknown field; the fields are: id, pet-name"),
        ("last", json!({ "type": "fed", "grams": 1, "Note": "x" }), "animal.last.Note: unknown field"),
        ("label", json!({ "X": 2 }), "animal.label.X: unknown field; the fields are: x (did you mean x?)"),
    ] {
        let mut for_client = animal_json();
        for_client[field] = value;
        if field == "petName" {
            assert!(
                arguments("admit", &json!({ "animal": for_client }).to_string()).unwrap().contains("Ada")
            );
            for_client.as_object_mut().unwrap().remove("pet-name");
        }
        let found = arguments("admit", &json!({ "animal": for_client }).to_string()).unwrap_err();
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn a_variant_without_a_payload_is_an_enum_in_the_schema() {
    let variants = &qmesh_schema::json_schema(&contract())["$defs"]["Cage"]["oneOf"];
    assert!(
        variants.as_array().unwrap().contains(&json!({ "type": "string", "enum": ["Open"] })),
        "{variants}"
    );
}

#[test]
fn a_converted_value_does_not_keep_the_capacity_of_its_input() {
    let padded = format!(r#"{{"id":1{}}}"#, " ".repeat(1 << 20));
    let converted = to_mesh(&contract(), "weigh", Part::Arguments, Form::Json, padded).unwrap();
    assert!(Vec::from(converted).capacity() < 2048);
}

#[test]
fn an_empty_body_means_no_arguments() {
    assert_eq!(arguments("watch", " ").unwrap(), "{}");
    assert_eq!(arguments("chat", "").unwrap(), "{}");
}

#[test]
fn an_untagged_reply_uses_the_variant_with_all_its_fields() {
    let reply = from_mesh(&contract(), "measure", Part::Answer, Form::Json, r#"{"x":1,"z":2}"#);
    assert_eq!(parse(reply), json!({ "x": 1, "z": 2 }));
}

#[test]
fn a_reply_is_one_line() {
    let pretty = serde_json::to_vec_pretty(&animal()).unwrap();
    assert!(!from_mesh(&contract(), "admit", Part::Answer, Form::Json, pretty).unwrap().contains(&b'\n'));
}

#[test]
fn depth_and_work_are_bounded() {
    let deep = format!(r#"{{"tree":{}{}}}"#, r#"{"children":["#.repeat(200), "]}".repeat(200));
    assert!(arguments("count", &deep).unwrap_err().ends_with("nested more than 100 levels deep"));
    // Each level doubles the number of variants to try.
    let maze = format!(r#"{{"maze":{}7{}}}"#, r#"{"next":"#.repeat(45), "}".repeat(45));
    assert!(arguments("solve", &maze).unwrap_err().contains("too much work"));
}

#[test]
fn a_byte_array_with_invalid_items_is_rejected() {
    let sound = |bytes: &str| {
        from_mesh(
            &contract(),
            "chat",
            Part::UploadItem,
            Form::Json,
            format!(r#"{{"t":"Samples","c":{bytes}}}"#),
        )
    };
    assert_eq!(parse(sound("[ 255 , 0 ]"))["c"], "/wA=");
    assert_eq!(parse(sound("[ ]"))["c"], "");
    for wrong in ["[256]", "[-1]", "[1.5]", "[[1]]", "[\"1\"]", "1"] {
        assert_eq!(sound(wrong).unwrap_err().path, "c", "{wrong}");
    }
}
