//! Contracts as Python: the classes for `qmesh.client` of the package `qmesh`.
//!
//! A service becomes a protocol, a record a dataclass, and an enum an alias. Annotations are evaluated lazily,
//! but aliases are not, so they follow all dataclasses.

mod plan;
mod text;

use std::{cell::RefCell, collections::BTreeSet};

use serde_json::Value;

use self::{
    plan::Plan,
    text::{Names, docstring, indent, quoted},
};
use crate::{
    Contract, Method,
    names::{pascal_case, snake_case},
    types::{Definition, Field, Key, Shape, Tagging, Type, Variant},
};

const PRELUDE: &str = "\
\"\"\"Written by `qmesh contract show --as python`, for `qmesh.client(...)`.\"\"\"

from __future__ import annotations
";

/// The names that the module may import, in paragraphs. The empty string stands for `import NAME`.
const IMPORTS: [&[(&str, &[&str])]; 3] = [
    &[
        ("", &["datetime", "decimal", "uuid"]),
        ("collections.abc", &["AsyncIterable", "AsyncIterator"]),
        ("dataclasses", &["dataclass", "field"]),
        ("typing", &["Annotated", "Any", "Literal", "Protocol", "TypeAlias"]),
    ],
    &[("", &["msgspec"])],
    &[("", &["qmesh"])],
];

/// The names that classes and their members must not shadow. A dataclass takes `type.mro` for a default.
const RESERVED: &str = "Annotated Any AsyncIterable AsyncIterator Literal Protocol TypeAlias bool bytes \
    datetime decimal dict field float int list mro msgspec qmesh str tuple uuid";

/// Maximum length of a signature that stays on one line.
const SIGNATURE_BYTES_MAX: usize = 116;

/// Writes the parts of one contract.
struct Service<'a> {
    plan: &'a Plan<'a>,
    /// The names of the module.
    names: &'a Names<'a>,
    imports: &'a RefCell<BTreeSet<&'static str>>,
    /// While aliases are written, those that are not defined yet.
    undefined: BTreeSet<&'a str>,
}

/// Writes contracts as one module of Python, with a typed client for each.
///
/// The service `shop.Cart` is the protocol `Cart`, and its type `Item` is the dataclass `Item`. If the name is
/// taken, they are `ShopCart` and `CartItem`.
pub fn python(contracts: &[&Contract]) -> String {
    let mut names = Names::of(RESERVED);
    let class = |contract: &&Contract| {
        let short = pascal_case(contract.name().rsplit('.').next().unwrap_or_default(), "Service");
        let wanted = if names.is_free(&short) { short } else { pascal_case(contract.name(), "Service") };
        names.take(&wanted)
    };
    let classes: Vec<_> = contracts.iter().map(class).collect();
    let plans: Vec<_> =
        contracts.iter().zip(classes).map(|(it, class)| Plan::new(it, class, &mut names)).collect();
    let (imports, mut blocks) = (RefCell::default(), Vec::new());
    for plan in &plans {
        let mut service = Service { plan, names: &names, imports: &imports, undefined: BTreeSet::new() };
        blocks.extend(service.classes());
        blocks.extend(Some(service.aliases()).filter(|aliases| !aliases.is_empty()));
        blocks.push(service.protocol());
    }
    let blocks: String = blocks.iter().flat_map(|block| ["\n\n", block]).collect();
    format!("{PRELUDE}{}{blocks}", import_lines(&imports.borrow()))
}

fn import_lines(used: &BTreeSet<&str>) -> String {
    let line = |(module, names): &(&str, &[&str])| {
        let names: Vec<_> = names.iter().copied().filter(|name| used.contains(name)).collect();
        if module.is_empty() || names.is_empty() {
            names.iter().flat_map(|name| ["import ", name, "\n"]).collect()
        } else {
            format!("from {module} import {}\n", names.join(", "))
        }
    };
    let paragraphs = IMPORTS.iter().map(|paragraph| paragraph.iter().map(line).collect::<String>());
    paragraphs.filter(|lines| !lines.is_empty()).map(|lines| "\n".to_owned() + &lines).collect()
}

// === impl Service ===

impl Service<'_> {
    fn protocol(&self) -> String {
        let (contract, mut names) = (self.plan.contract, Names::within(self.names));
        let notes = contract.rust_only().iter().map(|method| contract.explain(method));
        let docs: Vec<_> = [contract.docs().to_owned()].into_iter().chain(notes).collect();
        let methods = contract.methods().iter().map(|method| self.method(method, &mut names));
        let body = body([docstring(&docs.join("\n\n"))].into_iter().chain(methods));
        let (decorator, base) = (self.import("qmesh.contract"), self.import("Protocol"));
        format!("@{decorator}({})\nclass {}({base}):\n{body}", quoted(contract.name()), self.plan.class)
    }

    fn method(&self, method: &Method, names: &mut Names<'_>) -> String {
        let name = names.take(&snake_case(&method.name, "method"));
        // A `.proto` file does not say which methods change data.
        let is_rust = self.plan.contract.description().protobuf.is_none();
        let decorators = [
            (name != *method.name).then(|| format!("@qmesh.named({})\n", quoted(&method.name))),
            (is_rust && method.reads_only && !method.is_shared_write).then(|| "@qmesh.reads\n".to_owned()),
            method.idempotent.then(|| "@qmesh.idempotent\n".to_owned()),
            method.one_way.then(|| "@qmesh.one_way\n".to_owned()),
        ];
        let (keyword, answer) = match self.ty(if method.one_way { &Type::Unit } else { &method.answer }) {
            item if method.download => ("def", format!("{}[{item}]", self.import("AsyncIterator"))),
            answer => ("async def", answer),
        };
        let mut docs = vec![method.docs.clone()];
        let parameters = self.parameters(method, &mut docs);
        docs.extend(method.error.as_ref().map(|error| {
            format!("Raises qmesh.ServiceError; error.value_as({}) reads its value.", self.ty(error))
        }));
        let mut signature = format!("{keyword} {name}({}) -> {answer}:", parameters.join(", "));
        if signature.len() > SIGNATURE_BYTES_MAX {
            signature =
                format!("{keyword} {name}(\n{}) -> {answer}:", indent(&(parameters.join(",\n") + ",")));
        }
        let stub = match docstring(&docs.join("\n\n")) {
            docs if docs.is_empty() => " ...\n".to_owned(),
            docs => format!("\n{}", indent(&(docs + "..."))),
        };
        decorators.into_iter().flatten().chain([signature, stub]).collect()
    }

    /// Also adds the comments of the parameters to `docs`.
    fn parameters(&self, method: &Method, docs: &mut Vec<String>) -> Vec<String> {
        let (mut names, mut parameters) = (Names::default(), vec!["self".to_owned()]);
        for field in &method.parameters.fields {
            let name = names.take(&field.name);
            docs.extend((!field.docs.is_empty()).then(|| format!("{name}: {}", field.docs)));
            // A client omits what the caller does not pass, so the service applies its own default.
            let default = match field.required {
                true => "",
                false if field.ty.takes_null() => " = None",
                false => " = ...",
            };
            parameters.push(self.declaration(&name, &field.name, &self.ty(&field.ty)) + default);
        }
        parameters.extend(method.upload_item.as_ref().map(|item| {
            format!("{}: {}[{}]", names.take("items"), self.import("AsyncIterable"), self.ty(item))
        }));
        let required = method.parameters.fields.iter().map(|field| field.required);
        let all = required.chain(method.upload_item.as_ref().map(|_| true)).enumerate();
        if let Some((index, _)) = all.skip_while(|(_, required)| *required).find(|(_, required)| *required) {
            parameters.insert(1 + index, "*".to_owned());
        }
        parameters
    }

    fn classes(&self) -> Vec<String> {
        let (mut classes, mut written) = (Vec::new(), BTreeSet::new());
        for Definition { name, docs, shape } in self.plan.definitions() {
            match shape {
                Shape::Record(_) => {
                    let fields = self.fields(name, &mut Names::within(self.names));
                    classes.push(self.dataclass(&self.plan.types[&**name], docs, fields));
                }
                Shape::Enum(_) => {}
                Shape::Union(tagging, variants) => classes.extend(variants.iter().filter_map(|variant| {
                    let class =
                        self.plan.variants.get(&(name, &variant.name)).filter(|it| written.insert(*it))?;
                    Some(self.dataclass(class, &variant.docs, self.variant_fields(tagging, variant)))
                })),
            }
        }
        classes
    }

    fn dataclass(&self, name: &str, docs: &str, fields: String) -> String {
        format!(
            "@{}(kw_only=True)\nclass {name}:\n{}",
            self.import("dataclass"),
            body([docstring(docs), fields])
        )
    }

    fn variant_fields(&self, tagging: &Tagging, Variant { name, payload, .. }: &Variant) -> String {
        let mut names = Names::within(self.names);
        let Tagging::Internal { tag } = tagging else {
            return self.declaration(
                &names.take(name),
                name,
                &self.ty(payload.as_ref().unwrap_or(&Type::Unit)),
            ) + "\n";
        };
        let tag = self.declaration(&names.take(tag), tag, &self.literal([name]));
        let fields = if let Some(Type::Named(record)) = payload {
            self.fields(record, &mut names)
        } else {
            String::new()
        };
        format!("{tag} = {}\n{fields}", quoted(name))
    }

    /// The fields of the record called `record`.
    fn fields(&self, record: &str, names: &mut Names<'_>) -> String {
        let fields = match self.plan.contract.types().get(record).map(|definition| &definition.shape) {
            Some(Shape::Record(record)) => &record.fields[..],
            _ => &[],
        };
        let line = |field: &Field| {
            let (ty, default) = match (self.ty(&field.ty), field.required) {
                (ty, true) => (ty, String::new()),
                (ty, false) => match self.default(record, field) {
                    Some(default) => (ty, format!(" = {default}")),
                    None => (
                        format!("{ty} | {}", self.import("msgspec.UnsetType")),
                        " = msgspec.UNSET".to_owned(),
                    ),
                },
            };
            let declaration = self.declaration(&names.take(&field.name), &field.name, &ty);
            format!("{declaration}{default}\n{}", docstring(&field.docs))
        };
        fields.iter().map(line).collect()
    }

    /// The value that means the same as leaving the field out, if it is known and simple.
    fn default(&self, record: &str, field: &Field) -> Option<String> {
        let types = self.plan.contract.types();
        let declared = types.default_of(record, &field.name);
        if field.ty.takes_null() && declared.is_none_or(Value::is_null) {
            return Some("None".to_owned());
        }
        // Protobuf sends every field without presence, and its default is zero.
        let is_zero = field.always_sent;
        let is_empty = is_zero || declared.is_some_and(|it| matches!(&*it.to_string(), "[]" | "{}" | "\"\""));
        let or_zero = |is_kind: fn(&Value) -> bool| {
            declared
                .filter(|it| is_kind(it))
                .map(Value::to_string)
                .or_else(|| is_zero.then(|| "0".to_owned()))
        };
        let text = declared.and_then(Value::as_str);
        match if let Type::Optional(inner) = &field.ty { &**inner } else { &field.ty } {
            Type::Bool => {
                let value = declared.and_then(Value::as_bool).or_else(|| is_zero.then_some(false))?;
                Some(if value { "True" } else { "False" }.to_owned())
            }
            Type::Integer(_) => or_zero(|it| it.is_i64() || it.is_u64()),
            Type::Float | Type::Double => or_zero(Value::is_number),
            ty @ Type::String(_) if self.ty(ty) == "str" => {
                text.or_else(|| is_zero.then_some("")).map(quoted)
            }
            Type::Bytes if is_empty => Some("b\"\"".to_owned()),
            Type::List(..) if is_empty => Some(format!("{}(default_factory=list)", self.import("field"))),
            Type::Map(..) if is_empty => Some(format!("{}(default_factory=dict)", self.import("field"))),
            ty if let Some(Shape::Enum(variants)) = types.shape(ty) => {
                let is_default =
                    |it: &&Variant| if is_zero { it.number == 0 } else { text == Some(&it.name) };
                variants.iter().find(is_default).map(|variant| quoted(&variant.name))
            }
            _ => None,
        }
    }

    fn aliases(&mut self) -> String {
        let (plan, mut text) = (self.plan, String::new());
        let aliases = plan.aliases();
        self.undefined = aliases.iter().map(|definition| &*definition.name).collect();
        for Definition { name, docs, shape } in aliases {
            let (tagging, variants) = match shape {
                Shape::Record(_) => continue,
                Shape::Enum(variants) => (&Tagging::External, variants),
                Shape::Union(tagging, variants) => (tagging, variants),
            };
            let (mut constants, mut options, mut docs) = (Vec::new(), Vec::new(), docs.clone());
            for variant in variants {
                match (plan.variants.get(&(name, &variant.name)), &variant.payload) {
                    (Some(class), _) => options.push(class.clone()),
                    (None, Some(ty)) if *tagging == Tagging::Untagged => options.push(self.ty(ty)),
                    (None, _) => {
                        constants.push(&variant.name);
                        docs.extend(
                            (!variant.docs.is_empty())
                                .then(|| format!("\n\n{}: {}", variant.name, variant.docs)),
                        );
                    }
                }
            }
            let mut seen = BTreeSet::new();
            let options = (!constants.is_empty()).then(|| self.literal(constants)).into_iter().chain(options);
            let options: Vec<_> = options.filter(|option| seen.insert(option.clone())).collect();
            let (alias, annotation) = (&plan.types[&**name], self.import("TypeAlias"));
            text += &format!("{alias}: {annotation} = {}\n{}", options.join(" | "), docstring(&docs));
            self.undefined.remove(&**name);
        }
        text
    }

    /// Declares a field or a parameter that is called `key` in the contract.
    fn declaration(&self, name: &str, key: &str, ty: &str) -> String {
        if name == key {
            return format!("{name}: {ty}");
        }
        format!("{name}: {}[{ty}, qmesh.named({})]", self.import("Annotated"), quoted(key))
    }

    fn literal<'v>(&self, values: impl IntoIterator<Item = &'v String>) -> String {
        let values: Vec<_> = values.into_iter().map(|value| quoted(value)).collect();
        format!("{}[{}]", self.import("Literal"), values.join(", "))
    }

    fn ty(&self, ty: &Type) -> String {
        let name = match ty {
            Type::Unit => "None",
            Type::Bool => "bool",
            Type::Integer(integer) if integer.bits > 64 => "qmesh.BigInt",
            Type::Integer(_) => "int",
            Type::Float | Type::Double => "float",
            Type::String(text) => match text.format.as_deref() {
                Some("date-time") => "datetime.datetime",
                Some("date") => "datetime.date",
                Some("uuid") => "uuid.UUID",
                Some("decimal") => "decimal.Decimal",
                _ => "str",
            },
            Type::Bytes => "bytes",
            Type::Optional(inner) => return format!("{} | None", self.ty(inner)),
            Type::List(item, _) => return format!("list[{}]", self.ty(item)),
            Type::Tuple(items) if items.is_empty() => "tuple[()]",
            Type::Tuple(items) => {
                return format!(
                    "tuple[{}]",
                    items.iter().map(|it| self.ty(it)).collect::<Vec<_>>().join(", ")
                );
            }
            Type::Map(Key::String, value) => return format!("dict[str, {}]", self.ty(value)),
            Type::Map(Key::Integer(_), value) => return format!("dict[int, {}]", self.ty(value)),
            Type::Named(name) if !self.undefined.contains(&**name) => {
                return self.plan.types[&**name].clone();
            }
            // An alias cannot contain itself.
            Type::Named(_) | Type::Any => "Any",
        };
        self.import(name).to_owned()
    }

    /// Returns `path`, and notes that the module uses its first part.
    fn import(&self, path: &'static str) -> &'static str {
        self.imports.borrow_mut().extend(path.split('.').next());
        path
    }
}

/// The body of a class, with an empty line between its parts.
fn body(parts: impl IntoIterator<Item = String>) -> String {
    let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    indent(&if parts.is_empty() { "pass".to_owned() } else { parts.join("\n") })
}
