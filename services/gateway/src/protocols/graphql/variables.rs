//! An operation's variables: their types, uses and values.

use std::collections::BTreeMap;

use async_graphql::{
    Name, Pos,
    parser::types::{self, BaseType, OperationDefinition},
};
use async_graphql_value::{ConstValue, Value};
use qmesh_schema::graphql::{Kind, Schema, Type};

use super::{error::Error, input::Input};

/// Maximum bytes that variables may add to an operation's arguments. A variable counts once per use. An
/// operation with more is rejected.
const SUBSTITUTED_BYTES_MAX: usize = 8 << 20;
/// Fixed memory overhead charged per value, even for a zero.
const VALUE_WEIGHT: usize = 32;

/// The values of the bound variables.
pub(super) type Values = BTreeMap<Name, Value>;

/// The variables that an operation declares.
pub(super) struct Variables(BTreeMap<Name, Variable>);

struct Variable {
    ty: Type,
    default: Option<ConstValue>,
    /// The position of the declaration in the document.
    at: Pos,
    /// How many times the operation uses the variable.
    uses: usize,
}

impl Variables {
    pub(super) fn of(operation: &OperationDefinition, schema: &Schema) -> Result<Self, Error> {
        let mut variables = BTreeMap::new();
        for definition in &operation.variable_definitions {
            let (name, at) = (definition.node.name.node.clone(), definition.pos);
            let ty = resolve(&definition.node.var_type.node, schema).map_err(|unknown| {
                Error::invalid(format!("`${name}` has the type `{unknown}`, which is not an input type here"))
                    .at(at)
            })?;
            let default = definition.node.default_value.as_ref().map(|default| default.node.clone());
            variables.insert(name, Variable { ty, default, at, uses: 0 });
        }
        Ok(Self(variables))
    }

    /// Records the variables used in a value, and checks each against the expected type. There is no expected
    /// type inside a `JSON` value.
    pub(super) fn record_uses(
        &mut self,
        value: &Value,
        expected: Option<&Type>,
        schema: &Schema,
    ) -> Result<(), String> {
        let definition = expected.and_then(Type::definition).map(|inner| &schema.definitions[inner]);
        match value {
            Value::Variable(name) => {
                let variable = self.0.get_mut(name).ok_or_else(|| format!("`${name}` is not declared"))?;
                variable.uses += 1;
                let has_default =
                    variable.default.as_ref().is_some_and(|default| *default != ConstValue::Null);
                let given = if has_default { variable.ty.non_null() } else { &variable.ty };
                match expected.filter(|expected| !fits(given, expected, schema)) {
                    Some(expected) => {
                        // `written` formats a type in GraphQL syntax.
                        let (given, needed) = (schema.written(&variable.ty), schema.written(expected));
                        Err(format!(
                            "`${name}` has the type `{given}`, but is used where `{needed}` is needed"
                        ))
                    }
                    None => Ok(()),
                }
            }
            Value::List(items) => {
                let item = match expected.map(Type::non_null) {
                    Some(Type::List(item) | Type::Map(item)) => Some(&**item),
                    _ => None,
                };
                items.iter().try_for_each(|value| self.record_uses(value, item, schema))
            }
            Value::Object(fields) => fields.iter().try_for_each(|(name, value)| {
                let field = definition
                    .and_then(|definition| definition.fields.iter().find(|field| field.name == *name));
                self.record_uses(value, field.map(|field| &field.ty), schema)
            }),
            Value::String(_) if definition.is_some_and(|definition| definition.kind == Kind::Enum) => {
                Err("write a value of an enum without quotes".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Checks the values of a request against their types, and adds the defaults.
    pub(super) fn bind(
        &self,
        mut given: BTreeMap<Name, ConstValue>,
        schema: &Schema,
    ) -> Result<Values, Error> {
        let (mut values, mut bytes) = (Values::new(), 0_usize);
        for (name, Variable { ty, default, at, uses }) in &self.0 {
            let value = given.remove(name).or_else(|| default.clone());
            bytes = bytes.saturating_add(value.as_ref().map_or(0, bytes_of).saturating_mul(*uses));
            if bytes > SUBSTITUTED_BYTES_MAX {
                let text =
                    format!("the variables add more than {SUBSTITUTED_BYTES_MAX} bytes to the arguments");
                return Err(Error::limit_exceeded(text).at(*at));
            }
            let value = value.map(ConstValue::into_value);
            Input { schema, variables: &Values::new() }
                .read(value.as_ref(), ty)
                .map_err(|error| Error::invalid(error.within(&format!("${name}")).to_string()).at(*at))?;
            values.extend(value.map(|value| (name.clone(), value)));
        }
        Ok(values)
    }
}

/// Resolves a variable's declared type. The error is the unknown type name.
fn resolve<'a>(ty: &'a types::Type, schema: &Schema) -> Result<Type, &'a Name> {
    let non_null = match &ty.base {
        BaseType::Named(name) => schema.input_type(name).ok_or(name)?,
        BaseType::List(item) => Type::List(Box::new(resolve(item, schema)?)),
    };
    Ok(if ty.nullable { Type::Optional(Box::new(non_null)) } else { non_null })
}

fn fits(given: &Type, expected: &Type, schema: &Schema) -> bool {
    (expected.is_nullable() || !given.is_nullable())
        && match (given.non_null(), expected.non_null()) {
            (Type::List(given), Type::List(expected) | Type::Map(expected)) => fits(given, expected, schema),
            (Type::List(_), _) | (_, Type::List(_) | Type::Map(_)) => false,
            (given, expected) => schema.name_of(given) == schema.name_of(expected),
        }
}

/// Estimates a value's memory use in the arguments.
fn bytes_of(value: &ConstValue) -> usize {
    VALUE_WEIGHT
        + match value {
            ConstValue::String(text) => text.len(),
            ConstValue::Enum(name) => name.len(),
            ConstValue::List(items) => items.iter().map(bytes_of).sum(),
            ConstValue::Object(fields) => {
                fields.iter().map(|(name, value)| name.len() + bytes_of(value)).sum()
            }
            ConstValue::Null | ConstValue::Number(_) | ConstValue::Boolean(_) | ConstValue::Binary(_) => 0,
        }
}
