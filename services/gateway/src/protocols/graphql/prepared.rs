//! An operation after cost analysis, validation and planning: everything that is independent of variables.

use std::sync::Arc;

use async_graphql::{
    Positioned,
    parser::types::{Directive, ExecutableDocument, OperationDefinition, OperationType},
};
use async_graphql_value::Value;
use qmesh_schema::graphql::{Scalar, Schema, Source, Type};

use super::{
    checker::Checker,
    cost::CostedDocument,
    error::{Error, Refusal},
    plan::{PlannedField, Planner, Target},
    variables::{Values, Variables},
};

pub(super) struct Prepared {
    pub(super) document: ExecutableDocument,
    /// The name of the requested operation.
    pub(super) name: Option<String>,
    pub(super) kind: OperationType,
    pub(super) variables: Variables,
    /// The index of the operation's root type in the schema.
    root: usize,
    /// The plan, unless `@skip` or `@include` make it depend on the request.
    fixed_plan: Option<Arc<[PlannedField]>>,
}

impl Prepared {
    pub(super) async fn new(
        CostedDocument { document, .. }: CostedDocument,
        name: Option<&str>,
        schema: &Schema,
        checker: &Checker,
    ) -> Result<Self, Refusal> {
        // Check the variable types first, because async-graphql panics if a variable with a default has an
        // unknown type.
        for (_, other) in document.operations.iter() {
            Variables::of(&other.node, schema)?;
        }
        let operation = operation(&document, name)?;
        let kind = operation.node.ty;
        let root = match kind {
            OperationType::Query => Some(Schema::QUERY),
            OperationType::Mutation => schema.mutation,
            OperationType::Subscription => Some(schema.subscription),
        };
        let no_root = || Error::invalid("there is no mutation that the caller may use").at(operation.pos);
        check_kind(&document, &operation.node, schema)?;
        let root = root.ok_or_else(no_root)?;
        checker.validate(&document, name).await?;

        let mut conditions = Vec::new();
        let mut is_included = |directive: &Directive| {
            conditions.extend(directive.get_argument("if").cloned());
            true
        };
        let full_plan = Planner { schema, document: &document, is_included: &mut is_included }
            .select(root, &[&operation.node.selection_set.node])?;
        if kind == OperationType::Subscription && full_plan.len() != 1 {
            return Err(Error::invalid("a subscription has exactly one field").at(operation.pos).into());
        }
        let mut variables = Variables::of(&operation.node, schema)?;
        for Positioned { node, pos } in &conditions {
            let recorded = variables.record_uses(node, Some(&Type::Scalar(Scalar::Boolean)), schema);
            recorded.map_err(|text| Error::invalid(text).at(*pos))?;
        }
        for part in parts(&full_plan, schema) {
            check_part(part, kind, &mut variables, schema)?;
        }
        let fixed_plan = conditions.is_empty().then(|| full_plan.into());
        Ok(Self { document, name: name.map(str::to_owned), kind, variables, root, fixed_plan })
    }

    /// Returns the root fields for these variable values.
    pub(super) fn plan(&self, values: &Values, schema: &Schema) -> Result<Arc<[PlannedField]>, Error> {
        if let Some(fixed_plan) = &self.fixed_plan {
            return Ok(Arc::clone(fixed_plan));
        }
        let mut is_included = |directive: &Directive| {
            let condition = match directive.get_argument("if").map(|condition| &condition.node) {
                Some(Value::Variable(name)) => values.get(name),
                literal => literal,
            };
            (condition == Some(&Value::Boolean(true))) == (directive.name.node == "include")
        };
        let set = &operation(&self.document, self.name.as_deref())?.node.selection_set.node;
        Ok(Planner { schema, document: &self.document, is_included: &mut is_included }
            .select(self.root, &[set])?
            .into())
    }
}

/// Selects the requested operation.
pub(super) fn operation<'a>(
    document: &'a ExecutableDocument,
    name: Option<&str>,
) -> Result<&'a Positioned<OperationDefinition>, Error> {
    let mut operations = document.operations.iter();
    let found = match name {
        Some(name) => operations.find(|(candidate, _)| candidate.is_some_and(|candidate| candidate == name)),
        None if operations.len() == 1 => operations.next(),
        None => {
            return Err(Error::invalid("the document has several operations: name one in `operationName`"));
        }
    };
    let unknown = || Error::invalid("the document has no operation with the name in `operationName`");
    found.map(|(_, operation)| operation).ok_or_else(unknown)
}

/// Rejects a field that belongs to another kind of operation. Validation would only call it unknown.
fn check_kind(
    document: &ExecutableDocument,
    operation: &OperationDefinition,
    schema: &Schema,
) -> Result<(), Error> {
    let roots = [
        (OperationType::Query, Some(Schema::QUERY)),
        (OperationType::Mutation, schema.mutation),
        (OperationType::Subscription, Some(schema.subscription)),
    ];
    let mut planner = Planner { schema, document, is_included: &mut |_| true };
    let mut selected: Vec<_> = planner
        .fields(&operation.selection_set.node)
        .into_iter()
        .map(|field| (operation.ty, field))
        .collect();
    if let Some((OperationType::Subscription, live)) = selected.first().copied()
        && live.node.name.node == "live"
    {
        let parts = planner.fields(&live.node.selection_set.node);
        selected.extend(parts.into_iter().map(|field| (OperationType::Query, field)));
    }
    for (sent_as, field) in selected {
        let name = field.node.name.node.as_str();
        let has_field = |root: usize| schema.definitions[root].fields.iter().any(|known| known.name == name);
        let kinds: Vec<_> =
            roots.iter().filter(|(_, root)| root.is_some_and(has_field)).map(|it| it.0).collect();
        let Some(kind) = kinds.first().filter(|_| !kinds.contains(&sent_as)) else { continue };
        let advice = match (kind, sent_as) {
            (OperationType::Query, OperationType::Subscription) => {
                format!("write `subscription {{ live {{ {name} }} }}` to follow its changes")
            }
            (OperationType::Subscription, _) => format!("send `subscription {{ {name} }}` over a WebSocket"),
            _ => format!("write `{kind} {{ {name} }}`"),
        };
        return Err(Error::invalid(format!("`{name}` is a {kind}, not a {sent_as}: {advice}")).at(field.pos));
    }
    Ok(())
}

/// Returns the parts of an operation, which are the fields that map to calls: the children of a live query,
/// or else the root fields.
pub(super) fn parts<'a>(plan: &'a [PlannedField], schema: &Schema) -> &'a [PlannedField] {
    match plan {
        [live] if live.is(&Source::Live, schema) => &live.children,
        _ => plan,
    }
}

fn check_part(
    part: &PlannedField,
    kind: OperationType,
    variables: &mut Variables,
    schema: &Schema,
) -> Result<(), Error> {
    if kind == OperationType::Subscription
        && (part.target == Target::Introspection || part.is(&Source::Services, schema))
    {
        return Err(
            Error::invalid("a live query cannot select the schema or `services`: use a query").at(part.at)
        );
    }
    let arguments = part.field(schema).map_or(&[][..], |field| &field.arguments);
    for (name, value) in &part.arguments {
        let expected_type =
            arguments.iter().find(|argument| argument.name == name.node).map(|argument| &argument.ty);
        variables
            .record_uses(&value.node, expected_type, schema)
            .map_err(|text| Error::invalid(text).at(value.pos))?;
    }
    Ok(())
}
