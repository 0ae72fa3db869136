//! An async-graphql schema, used for validation and introspection.
//!
//! The gateway does not use async-graphql to execute calls, because the library's executor for dynamic
//! schemas has several drawbacks. It runs a mutation field twice if the field is named twice, omits failed
//! fields, orders the response by completion time, and revalidates every request.

use std::sync::Arc;

use async_graphql::{
    Request, Response, Value, Variables,
    dynamic::{
        self, Enum, EnumItem, FieldFuture, InputObject, InputValue, Object, SchemaError, Subscription,
        SubscriptionField, SubscriptionFieldFuture, TypeRef,
    },
    extensions::{Extension, ExtensionContext, ExtensionFactory, NextExecute},
    parser::types::ExecutableDocument,
};
use futures_util::stream;
use qmesh_schema::graphql::{Definition, Field, Kind, Schema, Type};

use super::{cost::NESTING_MAX, error::Refusal};

pub(super) struct Checker(dynamic::Schema);

/// Stops each request after validation, unless it is an introspection.
struct StopAfterValidation;

/// Marks a request that asks for introspection.
struct Introspect;

// === impl Checker ===

impl Checker {
    pub(super) fn new(schema: &Schema) -> Result<Self, SchemaError> {
        let name = |index: usize| schema.definitions[index].name.as_str();
        let (mutation, subscription) = (schema.mutation.map(name), name(schema.subscription));
        let mut builder = dynamic::Schema::build(name(Schema::QUERY), mutation, Some(subscription))
            .limit_recursive_depth(NESTING_MAX)
            .extension(StopAfterValidation);
        for (index, definition) in schema.definitions.iter().enumerate() {
            builder = builder.register(match definition.kind {
                Kind::Object if index == schema.subscription => subscriptions(schema, definition),
                Kind::Object => object(schema, definition),
                Kind::Input | Kind::OneOf => input(schema, definition),
                Kind::Enum => enumeration(definition),
            });
        }
        for scalar in &schema.scalars {
            let docs = scalar.docs().unwrap_or_default();
            builder = builder.register(dynamic::Scalar::new(scalar.name()).description(docs));
        }
        builder.finish().map(Self)
    }

    /// Validates a document that is within the cost limits, and whose variables have known types.
    pub(super) async fn validate(
        &self,
        document: &ExecutableDocument,
        name: Option<&str>,
    ) -> Result<(), Refusal> {
        self.execute(request(document, name)).await.map(drop)
    }

    /// Resolves the fields `__schema` and `__type` of a valid query. Other fields are null.
    pub(super) async fn introspect(
        &self,
        document: &ExecutableDocument,
        name: Option<&str>,
        variables: Variables,
    ) -> Result<Value, Refusal> {
        self.execute(request(document, name).variables(variables).only_introspection().data(Introspect)).await
    }

    async fn execute(&self, request: Request) -> Result<Value, Refusal> {
        let response = Box::pin(self.0.execute(request)).await;
        if response.errors.is_empty() { Ok(response.data) } else { Err(response.errors.into()) }
    }
}

fn request(document: &ExecutableDocument, name: Option<&str>) -> Request {
    let mut request = Request::new("");
    request.set_parsed_query(document.clone());
    request.operation_name = name.map(str::to_owned);
    request
}

/// Sets the description of any part of a dynamic schema. A macro, because the parts share no trait.
macro_rules! with_docs {
    ($part:expr, $docs:expr) => {
        if $docs.is_empty() { $part } else { $part.description(&$docs) }
    };
}

fn object(schema: &Schema, definition: &Definition) -> dynamic::Type {
    let fields = definition.fields.iter().map(|field| {
        let builder =
            dynamic::Field::new(&field.name, type_ref(schema, &field.ty), |_| FieldFuture::Value(None));
        let arguments = field.arguments.iter().map(|argument| input_value(schema, argument));
        arguments.fold(with_docs!(builder, field.docs), dynamic::Field::argument)
    });
    fields.fold(with_docs!(Object::new(&definition.name), definition.docs), Object::field).into()
}

fn subscriptions(schema: &Schema, definition: &Definition) -> dynamic::Type {
    let fields = definition.fields.iter().map(|field| {
        let builder = SubscriptionField::new(&field.name, type_ref(schema, &field.ty), |_| {
            SubscriptionFieldFuture::new(async { Ok(stream::empty::<async_graphql::Result<Value>>()) })
        });
        let arguments = field.arguments.iter().map(|argument| input_value(schema, argument));
        arguments.fold(with_docs!(builder, field.docs), SubscriptionField::argument)
    });
    fields.fold(Subscription::new(&definition.name), Subscription::field).into()
}

fn input(schema: &Schema, definition: &Definition) -> dynamic::Type {
    let builder = with_docs!(InputObject::new(&definition.name), definition.docs);
    let builder = if definition.kind == Kind::OneOf { builder.oneof() } else { builder };
    definition.fields.iter().map(|field| input_value(schema, field)).fold(builder, InputObject::field).into()
}

fn enumeration(definition: &Definition) -> dynamic::Type {
    let items = definition.fields.iter().map(|value| with_docs!(EnumItem::new(&value.name), value.docs));
    with_docs!(Enum::new(&definition.name), definition.docs).items(items).into()
}

fn input_value(schema: &Schema, field: &Field) -> InputValue {
    with_docs!(InputValue::new(&field.name, type_ref(schema, &field.ty)), field.docs)
}

fn type_ref(schema: &Schema, ty: &Type) -> TypeRef {
    let nullable = match ty.non_null() {
        Type::List(item) | Type::Map(item) => TypeRef::List(Box::new(type_ref(schema, item))),
        named => TypeRef::named(schema.name_of(named)),
    };
    if ty.is_nullable() { nullable } else { TypeRef::NonNull(Box::new(nullable)) }
}

// === impl StopAfterValidation ===

impl ExtensionFactory for StopAfterValidation {
    fn create(&self) -> Arc<dyn Extension> {
        Arc::new(Self)
    }
}

#[async_trait::async_trait]
impl Extension for StopAfterValidation {
    async fn execute(
        &self,
        cx: &ExtensionContext<'_>,
        name: Option<&str>,
        next: NextExecute<'_>,
    ) -> Response {
        if cx.data_opt::<Introspect>().is_some() { next.run(cx, name).await } else { Response::default() }
    }
}
