//! Writes a schema in GraphQL's schema definition language.

use std::fmt::{self, Display, Formatter};

use super::{Definition, Field, Kind, Schema};

/// The schema in the schema definition language.
impl Display for Schema {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let roots = [Some(Self::QUERY), self.mutation, Some(self.subscription)];
        let others = (0..self.definitions.len()).filter(|index| !roots.contains(&Some(*index)));
        for index in roots.into_iter().flatten().chain(others) {
            if index != Self::QUERY {
                writeln!(f)?;
            }
            self.write_definition(f, &self.definitions[index])?;
        }
        for scalar in &self.scalars {
            writeln!(f)?;
            write_docs(f, scalar.docs().unwrap_or_default(), "")?;
            writeln!(f, "scalar {}", scalar.name())?;
        }
        Ok(())
    }
}

impl Schema {
    fn write_definition(&self, f: &mut Formatter<'_>, definition: &Definition) -> fmt::Result {
        let Definition { name, docs, kind, fields } = definition;
        write_docs(f, docs, "")?;
        match kind {
            Kind::Object => writeln!(f, "type {name} {{")?,
            Kind::Input => writeln!(f, "input {name} {{")?,
            Kind::OneOf => writeln!(f, "input {name} @oneOf {{")?,
            Kind::Enum => writeln!(f, "enum {name} {{")?,
        }
        for field in fields {
            write_docs(f, &field.docs, "  ")?;
            write!(f, "  {}", field.name)?;
            if *kind != Kind::Enum {
                self.write_arguments(f, &field.arguments)?;
                write!(f, ": {}", self.written(&field.ty))?;
            }
            writeln!(f)?;
        }
        writeln!(f, "}}")
    }

    fn write_arguments(&self, f: &mut Formatter<'_>, arguments: &[Field]) -> fmt::Result {
        let written = |argument: &Field| format!("{}: {}", argument.name, self.written(&argument.ty));
        if arguments.is_empty() {
            return Ok(());
        }
        if arguments.iter().all(|argument| argument.docs.is_empty()) {
            return write!(f, "({})", arguments.iter().map(written).collect::<Vec<_>>().join(", "));
        }
        writeln!(f, "(")?;
        for argument in arguments {
            write_docs(f, &argument.docs, "    ")?;
            writeln!(f, "    {}", written(argument))?;
        }
        write!(f, "  )")
    }
}

/// Writes a description. `docs` must have no leading or trailing whitespace.
fn write_docs(f: &mut Formatter<'_>, docs: &str, indent: &str) -> fmt::Result {
    if docs.is_empty() {
        return Ok(());
    }
    // Use an ordinary string, which has JSON's escapes, for characters that a block string cannot escape.
    let needs_escapes = docs.contains(r#"""""#)
        || docs.contains(|character: char| character.is_control() && character != '\n');
    if needs_escapes || !docs.contains('\n') {
        return writeln!(f, "{indent}{}", serde_json::Value::from(docs));
    }
    writeln!(f, r#"{indent}""""#)?;
    for line in docs.lines() {
        writeln!(f, "{}{line}", if line.is_empty() { "" } else { indent })?;
    }
    writeln!(f, r#"{indent}""""#)
}
