//! Gives each definition a name that does not depend on where the contract first uses the type.
//!
//! schemars numbers types with the same name in the order of first use, so a new method could make `Item`
//! refer to another type. The `Describe` derive therefore marks each schema with the [`origin`] of its type,
//! and the name is generated from that origin.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use heck::ToUpperCamelCase as _;
use schemars::JsonSchema;
use serde_json::{Map, Value};

use super::remotes::CONTRACT;

/// The keyword under which the derive stores the origin. It is removed from the final description.
const ORIGIN: &str = "x-qmesh-origin";
/// The prefix of a schema reference.
const REFERENCE: &str = "#/$defs/";

/// Maps the definition names that one schemars generator assigned to the stable names that replace them.
pub(super) struct Names(BTreeMap<String, String>);

/// The Rust type that a definition represents.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Origin<'a> {
    /// The type's name, such as `Page`.
    name: &'a str,
    /// The type's full path, such as `shop::Page<shop::cart::Item>`.
    id: &'a str,
}

/// Returns the name and id of a type, which the derive stores in its schema.
#[must_use]
pub fn origin<T: JsonSchema + ?Sized>() -> [Cow<'static, str>; 2] {
    [T::schema_name(), T::schema_id()]
}

impl Names {
    /// Assigns stable names to the definitions of the two schema generators, one for deserialization and one
    /// for serialization. A type gets the same name in both.
    pub(super) fn of(generators: [&Map<String, Value>; 2]) -> [Self; 2] {
        let (mut origins, mut used_names) = (BTreeSet::new(), BTreeSet::new());
        for (name, schema) in generators.into_iter().flatten() {
            match Origin::of(name, schema) {
                Some(origin) => origins.insert(origin),
                None => used_names.insert(name.clone()),
            };
        }
        let mut chosen = BTreeMap::new();
        for &origin in &origins {
            let is_unambiguous = |modules: usize, name: &String| {
                let mut same_name =
                    origins.iter().filter(|other| other.name == origin.name && **other != origin);
                same_name.all(|other| other.qualified_name(modules) != *name)
            };
            let qualified = (0..=origin.id.matches("::").count()).filter_map(|modules| {
                Some(origin.qualified_name(modules)).filter(|name| is_unambiguous(modules, name))
            });
            // Fall back to numbered names for ids that differ only in their punctuation.
            let numbered = (1..=origins.len() + used_names.len())
                .map(|number| format!("{}{number}", origin.qualified_name(0)));
            let name = qualified.chain(numbered).find(|name| !used_names.contains(name));
            let name = name.expect("there are more numbers than names");
            used_names.insert(name.clone());
            chosen.insert(origin, name);
        }
        generators.map(|definitions| {
            let renamed = definitions.iter().filter_map(|(name, schema)| {
                Some((name.clone(), chosen.get(&Origin::of(name, schema)?)?.clone()))
            });
            Self(renamed.collect())
        })
    }

    /// Renames the definitions.
    pub(super) fn definitions(&self, definitions: Map<String, Value>) -> Map<String, Value> {
        let renamed = |(name, schema)| (self.0.get(&name).cloned().unwrap_or(name), self.schema(schema));
        definitions.into_iter().map(renamed).collect()
    }

    /// Rewrites a schema's references to the new names, and removes its origins.
    pub(super) fn schema(&self, mut schema: Value) -> Value {
        self.rewrite(&mut schema);
        schema
    }

    fn rewrite(&self, value: &mut Value) {
        match value {
            Value::Array(values) => values.iter_mut().for_each(|value| self.rewrite(value)),
            Value::Object(keywords) => {
                keywords.retain(|keyword, _| keyword != ORIGIN);
                if let Some(Value::String(reference)) = keywords.get_mut("$ref")
                    && let Some(name) = reference.strip_prefix(REFERENCE).and_then(|name| self.0.get(name))
                {
                    *reference = format!("{REFERENCE}{name}");
                }
                // Skip the contract embedded for a `Remote`, which has its own definitions.
                let own = keywords.iter_mut().filter(|(keyword, _)| *keyword != CONTRACT);
                own.for_each(|(_, value)| self.rewrite(value));
            }
            _ => {}
        }
    }
}

impl<'a> Origin<'a> {
    /// Returns the origin of a definition. Returns `None` for a type without the derive, which keeps its
    /// schemars name, and for a name that would need escaping in a reference.
    fn of(defined_as: &str, schema: &'a Value) -> Option<Self> {
        let origin = schema.get(ORIGIN)?;
        let (name, id) = (origin.get(0)?.as_str()?, origin.get(1)?.as_str()?);
        // Check that the origin is the type's own: a type without the derive inherits the origin of a type
        // that it flattens.
        let is_own = defined_as.strip_prefix(name)?.bytes().all(|byte| byte.is_ascii_digit());
        let is_plain = id.is_ascii() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        (is_own && is_plain).then_some(Self { name, id })
    }

    /// Returns the type's name including its type arguments. `modules` is the number of module names to put
    /// before each type name: `PageOfItem` with 0, `ShopPageOfCartItem` with 1.
    fn qualified_name(self, modules: usize) -> String {
        let (path, arguments) = self.id.split_once('<').unwrap_or((self.id, ""));
        let mut name = last_segments(path.rsplit_once("::").map_or("", |(module, _)| module), modules);
        name.push_str(self.name);
        // With `rename = "PageOf{T}"` the name has the arguments already.
        if !arguments.is_empty() && (modules > 0 || !path.contains('{')) {
            name.push_str("Of");
            let arguments = arguments.replace('[', " List ");
            let paths = arguments.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | ':'));
            name.extend(paths.map(|path| last_segments(path, modules + 1)));
        }
        name
    }
}

/// Joins the last segments of a path into one word: `CartItem` for two segments of `shop::cart::Item`.
fn last_segments(path: &str, count: usize) -> String {
    let segments: Vec<_> = path.split("::").collect();
    segments[segments.len().saturating_sub(count)..].join("_").to_upper_camel_case()
}
