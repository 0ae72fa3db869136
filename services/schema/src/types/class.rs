//! Classifies the outermost level of a JSON Schema, ignoring nested values.
//!
//! The schemas come from schemars, or from the libraries that `packages` adds. Unrecognized constraints are
//! left for the service to check. An unrecognized structure becomes [`Type::Any`].

mod packages;

use std::{cell::Cell, collections::BTreeSet};

use serde_json::{Map, Value};

use super::{Integer, Key, Length, Tagging, Text, Type};

/// The keywords that combine schemas.
const COMBINATORS: [&str; 5] = ["$ref", "allOf", "anyOf", "oneOf", "if"];
/// The keywords that define an object's fields.
const FIELD_KEYWORDS: [&str; 4] =
    ["properties", "patternProperties", "additionalProperties", "unevaluatedProperties"];
const ANY: Class<'static> = Class::Plain(Type::Any);

/// The outermost level of a type.
pub(super) enum Class<'a> {
    /// A type that contains no other schema.
    Plain(Type),
    /// A definition, with its key.
    Reference(&'a str, &'a Value),
    /// An alias, which has the class of another schema.
    Alias(&'a Value),
    List(&'a Value, Length),
    Tuple(&'a [Value]),
    Map(Key, &'a Value),
    Named(Members<'a>),
}

/// The fields or variants of a type that needs a name.
pub(super) enum Members<'a> {
    Fields(Properties<'a>),
    Variants(Tagging, Vec<VariantSchema<'a>>),
}

#[derive(Default)]
pub(super) struct Properties<'a> {
    pub(super) fields: Vec<Property<'a>>,
    /// Whether unknown fields are rejected.
    pub(super) closed: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Property<'a> {
    pub(super) name: &'a str,
    pub(super) schema: &'a Value,
    pub(super) required: bool,
}

pub(super) struct VariantSchema<'a> {
    /// An untagged variant has no name.
    pub(super) name: Option<&'a str>,
    pub(super) docs: String,
    pub(super) payload: Payload<'a>,
}

pub(super) enum Payload<'a> {
    Nothing,
    Schema(&'a Value),
    Fields(Properties<'a>),
    /// The fields of the definition `key`, without its `tag`.
    Definition {
        key: &'a str,
        tag: &'a str,
        properties: Properties<'a>,
    },
}

/// Classifies the schemas of one description, within a work budget.
pub(super) struct Classifier<'a> {
    definitions: &'a Map<String, Value>,
    /// Whether the schemas come from the package for Python or Node.
    pub(super) is_package: bool,
    steps_left: Cell<usize>,
}

impl<'a> Classifier<'a> {
    pub(super) fn new(definitions: &'a Map<String, Value>, is_package: bool, steps_max: usize) -> Self {
        Self { definitions, is_package, steps_left: Cell::new(steps_max) }
    }

    /// Charges work to the budget. Returns `None` when the budget is exhausted.
    pub(super) fn spend(&self, steps: usize) -> Option<()> {
        self.steps_left.set(self.steps_left.get().saturating_sub(steps));
        (!self.is_exhausted()).then_some(())
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.steps_left.get() == 0
    }

    /// Classifies a schema, ignoring whether it also allows `null`.
    pub(super) fn class(&self, schema: &'a Value) -> Class<'a> {
        self.known_class(schema).unwrap_or(ANY)
    }

    fn known_class(&self, schema: &'a Value) -> Option<Class<'a>> {
        let lists = ["type", "enum", "anyOf", "oneOf"].map(|keyword| array(schema, keyword).len());
        self.spend(1 + lists.iter().sum::<usize>())?;
        if self.is_package
            && let Some(class) = self.package_class(schema)
        {
            return Some(class);
        }
        let has_fields = FIELD_KEYWORDS.iter().any(|keyword| schema.get(keyword).is_some());
        match combinators(schema)[..] {
            [] => self.simple(schema),
            ["oneOf"] => self.tagged(schema).or_else(|| external(schema).filter(|_| !has_fields)),
            ["$ref"] if !has_fields => self.target(schema).map(|(key, target)| Class::Reference(key, target)),
            ["anyOf"] if !has_fields => self.untagged(array(schema, "anyOf")),
            ["allOf"] if !has_fields => match array(schema, "allOf") {
                [only] => Some(Class::Alias(only)),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether the schema also allows `null`.
    pub(super) fn is_nullable(&self, schema: &Value) -> bool {
        let has_null = |keyword| array(schema, keyword).iter().any(|option| option["type"] == "null");
        array(schema, "type").iter().any(|name| name == "null")
            || array(schema, "enum").iter().any(Value::is_null)
            || has_null("anyOf")
            || (self.is_package && has_null("oneOf"))
    }

    /// Returns the doc comment of a type, field or variant called `name`.
    pub(super) fn docs(&self, schema: &Value, name: &str) -> String {
        if self.is_package
            && schema["title"].as_str().is_some_and(|title| {
                self.spend((title.len() + name.len()) / 64).is_some() && packages::repeats(title, name)
            })
        {
            return schema["description"].as_str().unwrap_or_default().to_owned();
        }
        docs(schema)
    }

    /// The key and the definition that a schema refers to.
    pub(super) fn target(&self, schema: &Value) -> Option<(&'a str, &'a Value)> {
        let pointer = schema["$ref"].as_str()?.strip_prefix("#/$defs/")?;
        self.spend(pointer.len() / 64)?;
        let (key, target) = self.definitions.get_key_value(&unescape(pointer)?)?;
        Some((key, target))
    }

    fn simple(&self, schema: &'a Value) -> Option<Class<'a>> {
        let constants: Vec<_> = constants(schema).filter(|constant| !constant.is_null()).collect();
        let ty = match type_names(schema)[..] {
            [] if schema["type"] == "null" => Type::Unit,
            [] | ["string"] if !constants.is_empty() => {
                let choices = constants.iter().map(|name| Some(unit_variant(name.as_str()?, String::new())));
                return variants(Tagging::External, choices.collect::<Option<_>>()?);
            }
            ["boolean"] => Type::Bool,
            ["integer"] => Type::Integer(integer(schema, &constants)?),
            ["number"] if schema["format"] == "float" => Type::Float,
            ["number"] => Type::Double,
            ["string"] => Type::String(Text {
                length: length(schema, "minLength", "maxLength"),
                format: schema["format"].as_str().filter(|format| format.len() <= 128).map(str::to_owned),
            }),
            ["array", "string"] if is_byte(&schema["items"]) => Type::Bytes,
            ["array"] => return list(schema),
            ["object"] => return self.object(schema),
            _ => return None,
        };
        Some(Class::Plain(ty))
    }

    fn object(&self, schema: &'a Value) -> Option<Class<'a>> {
        if let Some(properties) = self.properties(schema) {
            return Some(Class::Named(Members::Fields(properties)));
        }
        if schema["properties"].as_object().is_some_and(|properties| !properties.is_empty()) {
            return None;
        }
        let Some(patterns) = schema["patternProperties"].as_object() else {
            return other_fields(schema).map(|value| Class::Map(Key::String, value));
        };
        let (pattern, value) = patterns.iter().next()?;
        let key = match pattern.as_str() {
            r"^\d+$" => Key::Integer(Integer::of(64, false)),
            r"^-?\d+$" => Key::Integer(Integer::of(64, true)),
            _ => Key::String,
        };
        (patterns.len() == 1 && *other_fields(schema)? == false).then_some(Class::Map(key, value))
    }

    /// The fields of an object with a fixed set of fields. Required fields come first, in their order.
    fn properties(&self, schema: &'a Value) -> Option<Properties<'a>> {
        let others = other_fields(schema);
        if schema.get("patternProperties").is_some() || others.is_some_and(|others| *others != false) {
            return None;
        }
        let (required, all) = (array(schema, "required"), schema["properties"].as_object());
        self.spend(required.len() + all.map_or(0, Map::len))?;
        let (mut fields, mut seen) = (Vec::new(), BTreeSet::new());
        for name in required {
            let name = name.as_str()?;
            if seen.insert(name) {
                fields.push(Property { name, schema: all?.get(name)?, required: true });
            }
        }
        let optional = all.into_iter().flatten().filter(|(name, _)| !seen.contains(name.as_str()));
        fields.extend(optional.map(|(name, schema)| Property { name, schema, required: false }));
        Some(Properties { fields, closed: others.is_some() })
    }

    /// Classifies an internally tagged enum. If the enum is flattened into a struct, each variant also gets
    /// the struct's fields.
    fn tagged(&self, schema: &'a Value) -> Option<Class<'a>> {
        let (options, common) = (array(schema, "oneOf"), self.properties(schema)?);
        let name_in = |option: &'a Value, tag: &str| option["properties"][tag]["const"].as_str();
        let tag = array(options.first()?, "required").first()?.as_str()?;
        let mut choices = Vec::new();
        for option in options {
            let (name, mut variant_properties) = (name_in(option, tag)?, self.properties(option)?);
            self.spend(common.fields.len())?;
            variant_properties.fields.retain(|field| field.name != tag);
            variant_properties.fields.extend(&common.fields);
            variant_properties.closed |= common.closed;
            let payload = match combinators(option)[..] {
                [] if variant_properties.fields.is_empty() => Payload::Nothing,
                [] => Payload::Fields(variant_properties),
                ["$ref"] => self.newtype_beside_tag(option, variant_properties, tag)?,
                _ => return None,
            };
            if let Payload::Fields(Properties { fields, .. }) = &payload {
                distinct(fields.iter().map(|field| field.name).chain([tag]))?;
            }
            choices.push(VariantSchema { name: Some(name), docs: docs(option), payload });
        }
        variants(Tagging::Internal { tag: tag.to_owned() }, choices)
    }

    /// The payload of an internally tagged newtype variant, whose inner struct's fields sit beside the tag.
    fn newtype_beside_tag(
        &self,
        option: &Value,
        mut variant_properties: Properties<'a>,
        tag: &str,
    ) -> Option<Payload<'a>> {
        let (_, target) = self.target(option)?;
        let inner = self.properties(target)?;
        let is_record = target["type"] == "object" && combinators(target).is_empty();
        if !is_record || inner.fields.iter().any(|field| field.name == tag) {
            return None;
        }
        if variant_properties.fields.is_empty() {
            return Some(Payload::Schema(target));
        }
        variant_properties.fields.extend(inner.fields);
        Some(Payload::Fields(variant_properties))
    }

    fn untagged(&self, options: &'a [Value]) -> Option<Class<'a>> {
        let options: Vec<_> = options.iter().filter(|option| option["type"] != "null").collect();
        if let [only] = options[..] {
            return Some(Class::Alias(only));
        }
        // Give up on an ambiguous enum: external clients send wide integers and bytes as strings, which look
        // like any other string.
        let (mut strings, mut encoded_as_strings) = (0, 0);
        for option in &options {
            let schema = self.target(option).map_or(*option, |(_, target)| target);
            match self.simple(schema) {
                Some(Class::Plain(Type::Bytes)) => encoded_as_strings += 1,
                Some(Class::Plain(Type::Integer(integer))) if integer.is_wide() => encoded_as_strings += 1,
                Some(Class::Plain(Type::String(_)) | Class::Named(Members::Variants(..))) => strings += 1,
                _ => {}
            }
        }
        if encoded_as_strings > 0 && encoded_as_strings + strings > 1 {
            return None;
        }
        let choice = |option: &'a Value| VariantSchema {
            name: None,
            docs: docs(option),
            payload: Payload::Schema(option),
        };
        variants(Tagging::Untagged, options.into_iter().map(choice).collect())
    }
}

/// Returns the doc comment. schemars stores a heading in the comment's first line as the `title`.
fn docs(schema: &Value) -> String {
    let parts: Vec<_> = ["title", "description"].iter().filter_map(|key| schema[key].as_str()).collect();
    parts.join("\n\n")
}

/// Classifies an externally tagged enum, which is serde's default.
fn external(schema: &Value) -> Option<Class<'_>> {
    let mut choices = Vec::new();
    for option in array(schema, "oneOf") {
        if !combinators(option).is_empty() {
            return None;
        }
        if option["type"] == "string" {
            constants(option).next()?;
            // Only a variant with its own schema has a doc comment.
            let docs = || if option.get("const").is_some() { docs(option) } else { String::new() };
            for name in constants(option) {
                choices.push(unit_variant(name.as_str()?, docs()));
            }
            continue;
        }
        let properties = option["properties"].as_object().filter(|properties| properties.len() == 1)?;
        let (name, payload) = properties.iter().next()?;
        if !matches!(array(option, "required"), [only] if only == name) {
            return None;
        }
        choices.push(VariantSchema {
            name: Some(name),
            docs: docs(option),
            payload: Payload::Schema(payload),
        });
    }
    variants(Tagging::External, choices)
}

fn unit_variant(name: &str, docs: String) -> VariantSchema<'_> {
    VariantSchema { name: Some(name), docs, payload: Payload::Nothing }
}

fn variants(tagging: Tagging, choices: Vec<VariantSchema<'_>>) -> Option<Class<'_>> {
    distinct(choices.iter().filter_map(|choice| choice.name))?;
    (!choices.is_empty()).then_some(Class::Named(Members::Variants(tagging, choices)))
}

fn distinct<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<()> {
    let mut seen = BTreeSet::new();
    names.all(|name| seen.insert(name)).then_some(())
}

fn list(schema: &Value) -> Option<Class<'_>> {
    let length = length(schema, "minItems", "maxItems");
    if let Some(items) = schema["prefixItems"].as_array() {
        let count = items.len() as u64;
        return (length == Length { min: count, max: Some(count) }).then_some(Class::Tuple(items));
    }
    let is_bytes = is_byte(&schema["items"]) && length == Length::default() && schema["uniqueItems"] != true;
    Some(if is_bytes { Class::Plain(Type::Bytes) } else { Class::List(&schema["items"], length) })
}

fn is_byte(schema: &Value) -> bool {
    schema["type"] == "integer" && integer(schema, &[]) == Some(Integer::of(8, false))
}

fn integer(schema: &Value, constants: &[&Value]) -> Option<Integer> {
    let as_integer = |value: &Value| value.as_number()?.as_i128();
    let constants = constants.iter().map(|constant| as_integer(constant)).collect::<Option<Vec<_>>>()?;
    let min = as_integer(&schema["minimum"]).or_else(|| constants.iter().copied().min());
    let max = as_integer(&schema["maximum"]).or_else(|| constants.iter().copied().max());
    integer_within(schema["format"].as_str().unwrap_or_default(), min, max)
}

fn integer_within(format: &str, min: Option<i128>, max: Option<i128>) -> Option<Integer> {
    let is_small = |bound: Option<i128>| bound.is_some_and(|bound| i32::try_from(bound).is_ok());
    let mut integer = match format.strip_prefix('u').unwrap_or(format).strip_prefix("int") {
        Some("") => Integer::of(64, !format.starts_with('u')),
        Some(bits @ ("8" | "16" | "32" | "64" | "128")) => {
            Integer::of(bits.parse().ok()?, !format.starts_with('u'))
        }
        _ if is_small(min) && is_small(max) => Integer::of(32, true),
        _ => Integer::of(64, min.is_none_or(|min| min < 0)),
    };
    integer.min = min.map_or(integer.min, |min| min.max(integer.min));
    integer.max =
        max.and_then(|max| u128::try_from(max).ok()).map_or(integer.max, |max| max.min(integer.max));
    (integer.min <= 0 || integer.min.unsigned_abs() <= integer.max).then_some(integer)
}

fn length(schema: &Value, min: &str, max: &str) -> Length {
    Length { min: schema[min].as_u64().unwrap_or(0), max: schema[max].as_u64() }
}

/// The names under `type` other than `null`, sorted.
fn type_names(schema: &Value) -> Vec<&str> {
    let names = array(schema, "type").iter().chain([&schema["type"]]).filter_map(Value::as_str);
    let mut names: Vec<_> = names.filter(|name| *name != "null").collect();
    names.sort_unstable();
    names
}

fn constants(schema: &Value) -> impl Iterator<Item = &Value> {
    array(schema, "enum").iter().chain(schema.get("const"))
}

fn combinators(schema: &Value) -> Vec<&'static str> {
    COMBINATORS.into_iter().filter(|keyword| schema.get(keyword).is_some()).collect()
}

/// The schema for an object's undeclared fields. It is `false` if such fields are forbidden.
fn other_fields(schema: &Value) -> Option<&Value> {
    schema.get("additionalProperties").or_else(|| schema.get("unevaluatedProperties"))
}

fn array<'a>(schema: &'a Value, keyword: &str) -> &'a [Value] {
    schema[keyword].as_array().map_or(&[], Vec::as_slice)
}

/// The key that a JSON pointer in a URI names.
fn unescape(pointer: &str) -> Option<String> {
    let mut parts = pointer.split('%');
    let mut key = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        key.push(u8::from_str_radix(digits, 16).ok()?);
        key.extend(rest.as_bytes());
    }
    Some(String::from_utf8(key).ok()?.replace("~1", "/").replace("~0", "~"))
}
