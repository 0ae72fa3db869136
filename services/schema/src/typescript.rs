//! Contracts as TypeScript: the types for `client<T>` of the package `@qmesh/client`.
//!
//! A service becomes an interface, with its types in a namespace of the same name. If callers may omit fields
//! that replies always include, the type is emitted a second time, in the nested namespace `Input`.

use std::collections::BTreeSet;

use heck::ToUpperCamelCase;

use crate::{
    Contract, Method,
    types::{Definition, Field, Record, Shape, Tagging, Type, Variant},
};

const PRELUDE: &str = "\
// Written by `qmesh contract show --as ts`, for `client<T>(…)` of the package @qmesh/client.

/** The options of one call. */
export interface CallOptions {
  /** Cancels the call and its streams. */
  signal?: AbortSignal;
  /** Milliseconds for the whole call, with its streams and the time offline. */
  timeout?: number;
  /** Texts for the handler. */
  metadata?: Record<string, string>;
  /** All calls for one key run at the same instance. */
  key?: string;
  /** The trace that the call belongs to. */
  traceparent?: string;
}
";

/// Names that the generated module already uses, so no service may have them.
const RESERVED: [&str; 8] =
    ["AbortSignal", "AsyncIterable", "CallOptions", "Input", "Iterable", "Promise", "Record", "Uint8Array"];

/// The side that writes a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WrittenBy {
    Caller,
    Service,
}

/// A contract, with its names in TypeScript.
struct Service<'a> {
    contract: &'a Contract,
    name: String,
    /// The names of the types that need a separate `Input` form.
    inputs: BTreeSet<&'a str>,
}

/// Writes the types of contracts as one module of TypeScript, which has no code and no imports.
///
/// The service `shop.Cart` is the interface `ShopCart`, and its type `Item` is `ShopCart.Item`.
pub fn typescript(contracts: &[&Contract]) -> String {
    let mut taken: BTreeSet<String> = RESERVED.map(str::to_owned).into();
    let mut text = PRELUDE.to_owned();
    for contract in contracts {
        let mut name = contract.name().to_upper_camel_case();
        if !is_identifier(&name) {
            name.retain(|letter| letter.is_ascii_alphanumeric());
            name.insert(0, '_');
        }
        while !taken.insert(name.clone()) {
            name.push('_');
        }
        text += &Service { contract, name, inputs: inputs(contract) }.write();
    }
    text
}

// === impl Service ===

impl Service<'_> {
    fn write(&self) -> String {
        let (contract, name) = (self.contract, &self.name);
        let methods = contract.methods().iter().map(|method| self.method(method));
        let rust_only_notes = contract.rust_only().iter().map(|method| {
            let lacking = format!("{} lacks `Describe`", method.lacking.join(", "));
            let why = contract.advice(&method.name).unwrap_or(&lacking);
            let line = format!("// {} is for Rust only: {why}.", method.name);
            line.replace(char::is_whitespace, " ") + "\n"
        });
        let members: String = methods.chain(rust_only_notes).collect();
        let docs = comment(&format!("The service `{}`.\n\n{}", contract.name(), contract.docs()));
        let mut text = format!("\n{docs}export interface {name} {}\n", block(&members));

        let all = || contract.types().iter();
        let mut types: Vec<_> =
            all().map(|definition| self.definition(definition, WrittenBy::Service)).collect();
        let inputs = all().filter(|definition| self.inputs.contains(definition.name.as_str()));
        let inputs: Vec<_> =
            inputs.map(|definition| self.definition(definition, WrittenBy::Caller)).collect();
        if !inputs.is_empty() {
            let docs = comment("The types as callers write them.");
            types.push(format!("{docs}export namespace Input {}\n", block(&inputs.join("\n"))));
        }
        if !types.is_empty() {
            text += &format!("\nexport declare namespace {name} {}\n", block(&types.join("\n")));
        }
        text
    }

    fn method(&self, method: &Method) -> String {
        let fields = &method.parameters.fields;
        let is_optional = !method.upload && fields.iter().all(|field| !field.required);
        let arguments = self.record(&method.parameters, WrittenBy::Caller);
        let arguments = if fields.is_empty() { "Record<string, never>" } else { &arguments };
        let upload = method.upload_item.as_ref().map_or_else(String::new, |item| {
            let item = self.ty(item, WrittenBy::Caller);
            format!(", items: AsyncIterable<{item}> | Iterable<{item}>")
        });
        let answer = match (method.download, &method.answer) {
            (true, item) => format!("AsyncIterable<{}>", self.ty(item, WrittenBy::Service)),
            (false, Type::Unit) => "Promise<void>".to_owned(),
            (false, answer) => format!("Promise<{}>", self.ty(answer, WrittenBy::Service)),
        };
        let throws = method.error.as_ref().map_or_else(String::new, |error| {
            format!("\n@throws `QmeshError<{}>`", self.ty(error, WrittenBy::Service))
        });
        let name = match method.camel_name.as_str() {
            // Quote `new`, which would otherwise declare a constructor.
            "new" => quoted("new"),
            // Rename `then`, which would make a client look like a promise.
            "then" => key(&method.pascal_name),
            name => key(name),
        };
        let (docs, mark) = (comment(&(method.docs.clone() + &throws)), if is_optional { "?" } else { "" });
        format!("{docs}{name}(args{mark}: {arguments}{upload}, options?: CallOptions): {answer};\n")
    }

    fn definition(&self, definition: &Definition, written_by: WrittenBy) -> String {
        let (name, docs) = (&definition.name, comment(&definition.docs));
        let (tagging, variants) = match &definition.shape {
            Shape::Record(record) => {
                return format!(
                    "{docs}export interface {name} {}\n",
                    block(&self.fields(record, written_by))
                );
            }
            Shape::Enum(variants) => (&Tagging::External, variants),
            Shape::Union(tagging, variants) => (tagging, variants),
        };
        let variants = variants.iter().map(|variant| {
            format!("{}| {}\n", comment(&variant.docs), self.variant(tagging, variant, written_by))
        });
        format!("{docs}export type {name} =\n{};\n", indent(&variants.collect::<String>()).trim_end())
    }

    fn variant(&self, tagging: &Tagging, variant: &Variant, written_by: WrittenBy) -> String {
        let name = quoted(&variant.name);
        match (tagging, variant.payload.as_ref().map(|payload| self.ty(payload, written_by))) {
            (Tagging::External, None) => name,
            (Tagging::External, Some(payload)) => format!("{{ {}: {payload} }}", key(&variant.name)),
            (Tagging::Internal { tag }, None) => {
                format!("{{ {}: {name} }}", key(tag))
            }
            (Tagging::Internal { tag }, Some(payload)) => format!("({{ {}: {name} }} & {payload})", key(tag)),
            (Tagging::Untagged, payload) => payload.unwrap_or_else(|| "null".to_owned()),
        }
    }

    /// A record without a name: on one line, unless its fields have comments.
    fn record(&self, record: &Record, written_by: WrittenBy) -> String {
        if record.fields.iter().any(|field| !field.docs.is_empty()) {
            return block(&self.fields(record, written_by));
        }
        let fields: Vec<_> = record.fields.iter().map(|field| self.field(field, written_by)).collect();
        format!("{{ {} }}", fields.join("; "))
    }

    fn fields(&self, record: &Record, written_by: WrittenBy) -> String {
        record
            .fields
            .iter()
            .map(|field| comment(&field.docs) + &self.field(field, written_by) + ";\n")
            .collect()
    }

    fn field(&self, field: &Field, written_by: WrittenBy) -> String {
        let is_always_present =
            if written_by == WrittenBy::Caller { field.required } else { field.always_sent };
        format!(
            "{}{}: {}",
            key(&field.name),
            if is_always_present { "" } else { "?" },
            self.ty(&field.ty, written_by)
        )
    }

    fn ty(&self, ty: &Type, written_by: WrittenBy) -> String {
        match ty {
            Type::Unit => "null".to_owned(),
            Type::Bool => "boolean".to_owned(),
            Type::Integer(integer) if integer.is_wide() => "bigint".to_owned(),
            Type::Integer(_) | Type::Float | Type::Double => "number".to_owned(),
            Type::String(_) => "string".to_owned(),
            Type::Bytes if self.contract.types().get("Uint8Array").is_some() => {
                "globalThis.Uint8Array".to_owned()
            }
            Type::Bytes => "Uint8Array".to_owned(),
            Type::Optional(inner) => format!("{} | null", self.ty(inner, written_by)),
            Type::List(item, _) if matches!(**item, Type::Optional(_)) => {
                format!("({})[]", self.ty(item, written_by))
            }
            Type::List(item, _) => format!("{}[]", self.ty(item, written_by)),
            Type::Tuple(items) => {
                format!(
                    "[{}]",
                    items.iter().map(|item| self.ty(item, written_by)).collect::<Vec<_>>().join(", ")
                )
            }
            Type::Map(_, value) => format!("{{ [key: string]: {} }}", self.ty(value, written_by)),
            Type::Named(name) if written_by == WrittenBy::Caller && self.inputs.contains(name.as_str()) => {
                format!("{}.Input.{name}", self.name)
            }
            Type::Named(name) => format!("{}.{name}", self.name),
            Type::Any => "unknown".to_owned(),
        }
    }
}

/// Returns the names of the types that need a separate `Input` form. A type needs that form if callers send
/// the type, and may omit a field that replies always include. The field may be in a nested type.
fn inputs(contract: &Contract) -> BTreeSet<&str> {
    let mut names_to_visit = Vec::new();
    for method in contract.methods() {
        let given = method.parameters.fields.iter().map(|field| &field.ty).chain(&method.upload_item);
        given.for_each(|ty| add_names(ty, &mut names_to_visit));
    }
    let mut sent_by_callers = Vec::<&Definition>::new();
    while let Some(name) = names_to_visit.pop() {
        let is_new = sent_by_callers.iter().all(|definition| definition.name != name);
        if let Some(definition) = contract.types().get(name).filter(|_| is_new) {
            names_to_visit.extend(names_in(definition));
            sent_by_callers.push(definition);
        }
    }
    let mut inputs = BTreeSet::new();
    loop {
        let differs = |definition: &&&Definition| {
            let differs_by_writer =
                |record: &Record| record.fields.iter().any(|field| field.required != field.always_sent);
            matches!(&definition.shape, Shape::Record(record) if differs_by_writer(record))
                || names_in(definition).iter().any(|name| inputs.contains(name))
        };
        let more: BTreeSet<_> =
            sent_by_callers.iter().filter(differs).map(|&definition| &*definition.name).collect();
        if more == inputs {
            return inputs;
        }
        inputs = more;
    }
}

fn names_in(definition: &Definition) -> Vec<&str> {
    let mut names = Vec::new();
    match &definition.shape {
        Shape::Record(record) => record.fields.iter().for_each(|field| add_names(&field.ty, &mut names)),
        Shape::Enum(variants) | Shape::Union(_, variants) => {
            variants.iter().flat_map(|variant| &variant.payload).for_each(|ty| add_names(ty, &mut names));
        }
    }
    names
}

/// Adds the named types that occur in `ty`.
pub(crate) fn add_names<'a>(ty: &'a Type, names: &mut Vec<&'a str>) {
    match ty {
        Type::Named(name) => names.push(name),
        Type::Optional(inner) | Type::List(inner, _) | Type::Map(_, inner) => add_names(inner, names),
        Type::Tuple(items) => items.iter().for_each(|item| add_names(item, names)),
        _ => {}
    }
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// The key of a property.
fn key(name: &str) -> String {
    if is_identifier(name) { name.to_owned() } else { quoted(name) }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// A doc comment with its line break, or nothing.
fn comment(docs: &str) -> String {
    let docs = docs.trim().replace("*/", "*\\/");
    match docs.lines().count() {
        0 => String::new(),
        1 => format!("/** {docs} */\n"),
        _ => {
            let lines = docs.lines().map(|line| format!(" * {line}").trim_end().to_owned() + "\n");
            format!("/**\n{} */\n", lines.collect::<String>())
        }
    }
}

fn block(lines: &str) -> String {
    if lines.is_empty() { "{}".to_owned() } else { format!("{{\n{}}}", indent(lines)) }
}

fn indent(lines: &str) -> String {
    lines.lines().map(|line| if line.is_empty() { "\n".to_owned() } else { format!("  {line}\n") }).collect()
}
