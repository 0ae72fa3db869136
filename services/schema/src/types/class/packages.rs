//! Classifies the schemas that the packages for Python and Node take from msgspec, pydantic and zod.
//!
//! These rules apply only to a description with the mark `package`. A Rust type can have the same schema and
//! another meaning: a `String` that declares `contentEncoding` still is a string to serde.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    ANY, Class, Classifier, FIELD_KEYWORDS, Members, Payload, Properties, VariantSchema, array, combinators,
    constants, integer_within, other_fields, type_names, unit_variant, variants,
};
use crate::types::{Integer, Key, Tagging, Type};

/// The schema of any value.
static ANYTHING: Value = Value::Bool(true);

/// An option of a union that is an object with a fixed set of fields.
struct Object<'a> {
    /// The key of its definition, unless it is inline.
    key: Option<&'a str>,
    schema: &'a Value,
    properties: Properties<'a>,
}

impl<'a> Classifier<'a> {
    /// Returns `None` if the rules for schemars apply.
    pub(super) fn package_class(&self, schema: &'a Value) -> Option<Class<'a>> {
        match combinators(schema)[..] {
            [] => self.package_simple(schema),
            ["anyOf" | "oneOf"] if FIELD_KEYWORDS.iter().all(|keyword| schema.get(keyword).is_none()) => {
                Some(self.union(schema).unwrap_or(ANY))
            }
            _ => None,
        }
    }

    fn package_simple(&self, schema: &'a Value) -> Option<Class<'a>> {
        let literals: Vec<_> = constants(schema).filter(|constant| !constant.is_null()).collect();
        let are_all =
            |is_kind: fn(&Value) -> bool| !literals.is_empty() && literals.iter().all(|it| is_kind(it));
        let ty = match type_names(schema)[..] {
            [] if literals.is_empty() && constants(schema).next().is_some() => Type::Unit,
            [] if are_all(Value::is_boolean) => Type::Bool,
            [] | ["number"] if are_all(Value::is_i64) => integer(schema, &literals),
            ["integer"] => integer(schema, &literals),
            // `format: base64` marks text that the handler decodes by itself.
            ["string"] if schema["contentEncoding"] == "base64" && schema["format"] != "base64" => {
                Type::Bytes
            }
            ["string"] if schema["format"] == "binary" => Type::Bytes,
            ["object"] => return self.map(schema),
            _ => return None,
        };
        Some(Class::Plain(ty))
    }

    /// Classifies an object that declares no fields.
    fn map(&self, schema: &'a Value) -> Option<Class<'a>> {
        let (fields, others) = (schema["properties"].as_object(), other_fields(schema));
        if fields.is_some_and(|fields| !fields.is_empty()) {
            return None;
        }
        if let Some(patterns) = schema["patternProperties"].as_object() {
            let (pattern, value) = patterns.iter().next()?;
            let is_only = patterns.len() == 1 && others.is_none_or(|others| *others == false);
            return is_only.then(|| Class::Map(key_of_pattern(pattern), value));
        }
        let value = others.or_else(|| fields.is_none().then_some(&ANYTHING)).filter(|it| **it != false)?;
        let names = self.resolved(&schema["propertyNames"]);
        self.spend(array(names, "enum").len())?;
        let are_integers = names["type"] == "integer" || constants(names).next().is_some_and(Value::is_i64);
        let key = match names["pattern"].as_str() {
            _ if are_integers => Key::Integer(Integer::of(64, true)),
            Some(pattern) => key_of_pattern(pattern),
            None => Key::String,
        };
        Some(Class::Map(key, value))
    }

    fn union(&self, schema: &'a Value) -> Option<Class<'a>> {
        let options = options(schema);
        if let [only] = options[..] {
            return Some(Class::Alias(only));
        }
        self.discriminated(schema).or_else(|| self.literals(&options)).or_else(|| self.alternatives(&options))
    }

    /// Classifies a union of objects in which one property has another constant string in each.
    fn discriminated(&self, schema: &'a Value) -> Option<Class<'a>> {
        let objects = options(schema).into_iter().map(|option| self.object_option(option));
        let objects = objects.collect::<Option<Vec<_>>>()?;
        let names_under = |tag: &'a str| {
            let mut seen = BTreeSet::new();
            let name = |object: &Object<'a>| {
                self.spend(1 + tag.len() / 64)?;
                let mut names = constants(self.resolved(&object.schema["properties"][tag]));
                names.next()?.as_str().filter(|name| names.next().is_none() && seen.insert(*name))
            };
            Some((tag, objects.iter().map(name).collect::<Option<Vec<_>>>()?))
        };
        // Take the least name, so that the tag does not depend on the order of the fields.
        let fields: BTreeSet<_> = objects.first()?.properties.fields.iter().map(|field| field.name).collect();
        let declared = schema["discriminator"]["propertyName"].as_str();
        let (tag, names) = declared.into_iter().chain(fields).find_map(names_under)?;
        let choice = |(Object { key, schema, mut properties }, name): (Object<'a>, &'a str)| {
            properties.fields.retain(|field| field.name != tag);
            let payload = match key {
                _ if properties.fields.is_empty() => Payload::Nothing,
                Some(key) => Payload::Definition { key, tag, properties },
                None => Payload::Fields(properties),
            };
            VariantSchema { name: Some(name), docs: self.docs(schema, key.unwrap_or(name)), payload }
        };
        variants(
            Tagging::Internal { tag: tag.to_owned() },
            objects.into_iter().zip(names).map(choice).collect(),
        )
    }

    fn object_option(&self, option: &'a Value) -> Option<Object<'a>> {
        let (key, schema) = self.target(option).map_or((None, option), |(key, target)| (Some(key), target));
        if schema["type"] != "object" || !combinators(schema).is_empty() {
            return None;
        }
        Some(Object { key, schema, properties: self.properties(schema)? })
    }

    /// Classifies a union of constant strings as one enum.
    fn literals(&self, options: &[&'a Value]) -> Option<Class<'a>> {
        let mut choices = Vec::new();
        for option in options {
            self.spend(array(option, "enum").len())?;
            constants(option).next()?;
            for name in constants(option) {
                let name = name.as_str()?;
                choices.push(unit_variant(name, self.docs(option, name)));
            }
        }
        variants(Tagging::External, choices)
    }

    /// Classifies an untagged union. `None` if a client could not tell its options apart: in JSON, wide
    /// integers and bytes are strings, and in the mesh, bytes are a list.
    fn alternatives(&self, options: &[&'a Value]) -> Option<Class<'a>> {
        let (mut strings, mut wide_integers) = (0, 0);
        for option in options {
            let schema = self.resolved(option);
            self.spend(["type", "enum", "anyOf", "oneOf"].iter().map(|it| array(schema, it).len()).sum())?;
            if !combinators(schema).is_empty() {
                self.discriminated(schema)?;
                continue;
            }
            match self.package_simple(schema).or_else(|| self.simple(schema))? {
                Class::Plain(Type::Bytes | Type::Any) => return None,
                Class::Plain(Type::Integer(integer)) if integer.is_wide() => wide_integers += 1,
                Class::Plain(Type::String(_)) | Class::Named(Members::Variants(..)) => strings += 1,
                _ => {}
            }
        }
        if wide_integers > 0 && wide_integers + strings > 1 {
            return None;
        }
        let choice = |option: &&'a Value| VariantSchema {
            name: None,
            docs: self.docs(option, ""),
            payload: Payload::Schema(option),
        };
        variants(Tagging::Untagged, options.iter().map(choice).collect())
    }

    /// Follows one reference.
    fn resolved(&self, schema: &'a Value) -> &'a Value {
        self.target(schema).map_or(schema, |(_, target)| target)
    }
}

/// Whether a title only repeats `name`, as `First Name` does for `first_name`, or `Item` for `shop__Item`.
pub(super) fn repeats(title: &str, name: &str) -> bool {
    let letters = |text: &str| text.replace(|it: char| !it.is_alphanumeric(), "").to_lowercase();
    let is_qualified = name.contains(['.', '-']) || name.contains("__");
    if is_qualified { letters(name).contains(&letters(title)) } else { letters(name) == letters(title) }
}

/// The options of a union, other than null.
fn options(schema: &Value) -> Vec<&Value> {
    let all = array(schema, "anyOf").iter().chain(array(schema, "oneOf"));
    all.filter(|option| option["type"] != "null").collect()
}

fn key_of_pattern(pattern: &str) -> Key {
    match pattern {
        r"^\d+$" | "^[0-9]+$" => Key::Integer(Integer::of(64, false)),
        r"^-?\d+$" | "^-?[0-9]+$" => Key::Integer(Integer::of(64, true)),
        _ => Key::String,
    }
}

/// The type of an integer. Without a `format`, it is the narrowest that holds the bounds.
#[expect(clippy::cast_possible_truncation, reason = "a bound beyond 128 bits saturates")]
fn integer(schema: &Value, literals: &[&Value]) -> Type {
    let bound = |keyword: &str, round: fn(f64) -> f64| {
        let number = schema[keyword].as_number()?;
        number.as_i128().or_else(|| Some(round(number.as_f64()?) as i128))
    };
    let literals = || literals.iter().filter_map(|literal| literal.as_number()?.as_i128());
    let above = bound("exclusiveMinimum", f64::floor).map(|it| it.saturating_add(1));
    let below = bound("exclusiveMaximum", f64::ceil).map(|it| it.saturating_sub(1));
    let min = [bound("minimum", f64::ceil), above, literals().min()].into_iter().flatten().max();
    let max = [bound("maximum", f64::floor), below, literals().max()].into_iter().flatten().min();
    let format = schema["format"].as_str().unwrap_or_default();
    // The model has no negative maximum, so the handler checks the rest.
    let Some(integer) = integer_within(format, min, max.map(|max| max.max(0))) else { return Type::Any };
    let holds = |width: &Integer| width.min <= integer.min && integer.max <= width.max;
    let narrower = [Integer::of(32, false), Integer::SAFE].into_iter().find(holds);
    Type::Integer(match narrower {
        Some(Integer { bits, signed, .. }) if integer.is_wide() && !format.contains("int") => {
            Integer { bits, signed, ..integer }
        }
        _ => integer,
    })
}
