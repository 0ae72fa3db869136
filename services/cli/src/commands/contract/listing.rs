//! A human-readable listing of a contract's methods and types, in Rust-like syntax.

use qmesh::__cli::has_placeholder_types;
use qmesh_schema::{
    Contract, Method, Signature,
    types::{Definition, Field, Shape, Tagging, Type},
};
use qmesh_terminal::output::{Shade, bold, faint, shaded};

#[derive(Default)]
struct Lines(Vec<String>);

pub(super) fn render(contract: &Contract) -> String {
    let mut lines = Lines::default();
    lines.add("", contract.docs(), &format!("service {}", bold(contract.name())));
    for described in &contract.description().methods {
        let mut annotations = Vec::new();
        annotations.extend(described.exclusive.then(|| faint("&mut self")));
        annotations.extend(described.idempotent.then(|| faint("idempotent")));
        if let Some(method) = contract.rust_only().iter().find(|method| method.name == described.name) {
            let derive = format!("derive `Describe` for {}", method.lacking.join(" and "));
            let advice = contract.advice(&method.name).unwrap_or(&derive);
            annotations.push(shaded(&format!("Rust only: {advice}"), Shade::Warning));
        } else if contract.method(&described.name).is_none() {
            annotations.push(faint("internal"));
        }
        let annotations =
            if annotations.is_empty() { String::new() } else { format!("  [{}]", annotations.join(", ")) };
        let typed = contract
            .method(&described.name)
            .filter(|_| has_placeholder_types(&described.signature, described.one_way));
        let signature = typed.map_or_else(|| described.signature.clone(), signature_of);
        lines.add("  ", &described.docs, &format!("{signature}{annotations}"));
    }
    for definition in contract.types().iter() {
        lines.0.push(String::new());
        lines.definition(definition);
    }
    lines.0.join("\n")
}

/// The signature of a method whose types are only in its schemas.
fn signature_of(method: &Method) -> String {
    let signature = Signature {
        name: &method.name,
        parameters: method.parameters.fields.iter().map(|field| (&*field.name, &field.ty)).collect(),
        upload_item: method.upload_item.as_ref(),
        answer: &method.answer,
        download: method.download,
        one_way: method.one_way,
    };
    signature.to_string()
}

impl Lines {
    fn definition(&mut self, Definition { name, docs, shape }: &Definition) {
        let name = bold(name);
        let (tagging, variants) = match shape {
            Shape::Record(record) => {
                self.add("", docs, &format!("struct {name}"));
                return record.fields.iter().for_each(|field| self.field(field));
            }
            Shape::Enum(variants) | Shape::Union(Tagging::External, variants) => (String::new(), variants),
            Shape::Union(Tagging::Internal { tag }, variants) => {
                (faint(&format!("  [tag {tag:?}]")), variants)
            }
            Shape::Union(Tagging::Untagged, variants) => (faint("  [untagged]"), variants),
        };
        self.add("", docs, &format!("enum {name}{tagging}"));
        for variant in variants {
            let payload = match &variant.payload {
                None => String::new(),
                Some(tuple @ Type::Tuple(_)) => tuple.to_string(),
                Some(ty) => format!("({ty})"),
            };
            self.add("  ", &variant.docs, &format!("{}{payload}", variant.name));
        }
    }

    fn field(&mut self, field: &Field) {
        let has_default = !field.always_sent && !matches!(field.ty, Type::Optional(_));
        let annotation = if has_default { faint("  [may be left out]") } else { String::new() };
        self.add("  ", &field.docs, &format!("{}: {}{annotation}", field.name, field.ty));
    }

    fn add(&mut self, indent: &str, docs: &str, line: &str) {
        let comment = docs.lines().map(|text| format!("{indent}{}", faint(format!("/// {text}").trim_end())));
        self.0.extend(comment.chain([format!("{indent}{line}")]));
    }
}
