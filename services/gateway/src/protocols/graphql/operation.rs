//! A validated operation, and the calls that execute it.

use std::{sync::Arc, time::Duration};

use async_graphql::{Value, Variables, parser::types::OperationType};
use async_graphql_value::Value as Variable;
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use qmesh::{Caller, Code, Receiver, raw::RawBody};
use qmesh_ingress::{
    Named,
    budget::{Account, Reservation, Shortage},
};
use qmesh_schema::{
    Form,
    graphql::{Schema, Source},
};

use super::{
    cache::{Cache, Document},
    cost,
    error::{Error, Refusal},
    input::{Arguments, Input},
    output::{self, PartResult},
    parameters::Parameters,
    plan::{PlannedField, Target},
    prepared::{self, Prepared},
    unknown_fields,
    variables::Values,
    view::View,
};
use crate::dispatch::{
    call::{self, ExternalCall},
    catalog::Service,
    shared::Shared,
    status::Status,
};

/// Memory reserved for each operation, apart from its values.
const OPERATION_OVERHEAD_BYTES: usize = 4 << 10;
/// Memory reserved for each value in the arguments of an operation's document.
const LITERAL_BYTES: usize = 320;
/// Maximum length of a string variable that an introspection receives. Type names are shorter.
const TYPE_NAME_BYTES_MAX: usize = 512;
/// The error for a live query that would trigger itself without end. Only a `get` route makes such a method a
/// query.
const LIVE_EXCLUSIVE: &str = "this field cannot be in a live query, because its method takes `&mut self`, so \
    each call counts as a change; give the method `idempotency_level = NO_SIDE_EFFECTS`";

/// The caller, and the context passed to each call of the request.
pub(super) struct RequestContext {
    pub(super) shared: Arc<Shared>,
    /// The authenticated caller, and when its credentials expire.
    pub(super) authenticated: Named,
    /// The timeout of each call.
    timeout: Option<Duration>,
    metadata: Vec<(String, String)>,
    traceparent: Option<String>,
    tracestate: Option<String>,
    /// The entity key from the request headers, used for fields that do not specify a key.
    key: Option<String>,
}

pub(super) struct Operation {
    view: Arc<View>,
    pub(super) kind: OperationType,
    plan: Arc<[PlannedField]>,
    /// The top-level fields: one part per root field, or per child of `live` in a live query.
    parts: Vec<Part>,
    account: Account,
    /// The memory for the plan and the arguments.
    _reservation: Reservation,
}

/// The source of one top-level field's result.
enum Part {
    /// The JSON is known without a call.
    Known(Bytes),
    Call {
        /// An index into the view's services.
        service: usize,
        /// An index into the methods of the service's contract.
        method: usize,
        arguments: Arguments,
    },
}

// === impl RequestContext ===

impl RequestContext {
    /// Takes the timeout, metadata, trace context and key from `call_headers`, which was built from the
    /// request headers.
    pub(super) fn new(shared: &Arc<Shared>, authenticated: Named, call_headers: ExternalCall) -> Self {
        let ExternalCall { timeout, metadata, traceparent, tracestate, key, .. } = call_headers;
        Self { shared: Arc::clone(shared), authenticated, timeout, metadata, traceparent, tracestate, key }
    }

    /// Fails if the caller's proof of identity is no longer valid: its token or certificate has expired, or
    /// its certificate is revoked.
    pub(super) fn check_proof(&self) -> Result<(), Status> {
        self.shared.check_proof(&self.authenticated.caller, &self.authenticated.validity())
    }

    fn call(&self, arguments: &Arguments) -> ExternalCall {
        ExternalCall {
            arguments: arguments.json.clone(),
            upload: arguments.upload.clone().map(Receiver::of),
            timeout: self.timeout,
            trailers: None,
            metadata: self.metadata.clone(),
            has_headers: true,
            traceparent: self.traceparent.clone(),
            tracestate: self.tracestate.clone(),
            key: arguments.key.as_ref().or(self.key.as_ref()).cloned(),
            validity: self.authenticated.validity(),
            claims: self.authenticated.claims(),
        }
    }
}

// === impl Operation ===

impl Operation {
    /// Validates a request, including its arguments, without calling any method.
    pub(super) async fn new(
        cache: &Mutex<Cache>,
        context: &RequestContext,
        parameters: Parameters,
    ) -> Result<Self, Refusal> {
        let Parameters { query, operation_name, variables, reservation, .. } = parameters;
        let mut view = cache.lock().view(&context.shared, &context.authenticated.caller)?;
        let document = Document { view: view.number, text: query, operation_name };
        let cached = cache.lock().prepared(&document);
        let prepared = match cached {
            Some(prepared) => prepared,
            None => {
                Box::pin(prepare(cache, document, &mut view, &context.shared, &context.authenticated.caller))
                    .await?
            }
        };
        let schema = &view.schema;
        let values = prepared.variables.bind(variables.unwrap_or_default(), schema)?;
        let plan = prepared.plan(&values, schema)?;
        let selected = prepared::parts(&plan, schema);
        let introspection = if selected.iter().any(|part| part.target == Target::Introspection) {
            Box::pin(introspect(&view, &prepared, &values)).await?
        } else {
            Value::Null
        };
        let part = |part: &PlannedField| -> Result<Part, Error> {
            Ok(match (part.field(schema).map(|field| &field.source), &introspection) {
                (Some(&Source::Method { contract, method }), _) => {
                    let called = &view.services[contract].contract.methods()[method];
                    if called.is_shared_write && plan[0].is(&Source::Live, schema) {
                        return Err(
                            Error::invalid("this field changes data, so send it as a mutation").at(part.at)
                        );
                    }
                    // An imported `get` is described as exclusive and idempotent, and signals no change.
                    let signals_change = !(called.reads_only || called.idempotent);
                    if signals_change && plan[0].is(&Source::Live, schema) {
                        return Err(Error::invalid(LIVE_EXCLUSIVE).at(part.at));
                    }
                    let arguments = Input { schema, variables: &values }.arguments(part)?;
                    Part::Call { service: contract, method, arguments }
                }
                (Some(_), _) => Part::Known(view.names.clone()),
                (None, Value::Object(data)) => Part::Known(
                    serde_json::to_vec(&data.get(&part.key)).expect("GraphQL values have string keys").into(),
                ),
                (None, _) => Part::Known(Bytes::new()),
            })
        };
        let parts: Vec<_> = selected.iter().map(part).collect::<Result<_, _>>()?;
        drop((values, reservation));
        let account = context.shared.memory.account(&context.authenticated.caller);
        let reserved = account.reserve(operation_bytes(selected, &parts));
        let _reservation = reserved.map_err(|why| Error::from(&Status::from(why)))?;
        Ok(Self { view, kind: prepared.kind, plan, parts, account, _reservation })
    }

    /// Whether the operation is a mutation, or a query with a field that changes data.
    pub(super) fn is_write(&self) -> bool {
        let is_write = |part: &Part| match *part {
            Part::Call { service, method, .. } => {
                self.view.services[service].contract.methods()[method].is_shared_write
            }
            Part::Known(_) => false,
        };
        self.kind == OperationType::Mutation || self.parts.iter().any(is_write)
    }

    /// Runs a query or a mutation, and returns the response.
    pub(super) async fn run(&self, context: &RequestContext) -> Vec<u8> {
        let parts = 0..self.parts.len();
        let mut results = Vec::new();
        if self.kind == OperationType::Mutation || parts.len() == 1 {
            for part in parts {
                results.push(self.answer(part, context).await);
            }
        } else {
            results = join_all(parts.map(|part| self.answer(part, context))).await;
        }
        self.response(&results)
    }

    /// Runs one non-streaming part.
    pub(super) async fn answer(&self, part: usize, context: &RequestContext) -> PartResult {
        match self.call(part, context).await? {
            // The result is kept while other parts run, and between the runs of a live query.
            RawBody::Value(json) => Ok(self.account.hold(json)),
            RawBody::Items(_) => {
                Err(Status::refusal(Code::Internal, "only a subscription has a stream").into())
            }
        }
    }

    pub(super) async fn call(&self, part: usize, context: &RequestContext) -> Result<RawBody, Status> {
        let (service, method, arguments) = match &self.parts[part] {
            Part::Known(json) => return Ok(RawBody::Value(json.clone())),
            Part::Call { service, method, arguments } => (&self.view.services[*service], *method, arguments),
        };
        let method = &service.contract.methods()[method];
        Ok(call::call(
            &context.shared,
            &context.authenticated.caller,
            service,
            method,
            Form::Json,
            context.call(arguments),
        )
        .await?
        .body)
    }

    /// Builds the response from each part's result.
    pub(super) fn response(&self, results: &[PartResult]) -> Vec<u8> {
        let parts = prepared::parts(&self.plan, self.schema());
        let response = output::response(self.schema(), self.live(), parts, results);
        // The response replaces the results, but aliases can make it much larger than they are.
        let growth = response.len().saturating_sub(results.iter().flatten().map(Bytes::len).sum());
        let Err(why) = self.account.reserve(growth) else { return response };
        let failed = Err(Arc::new(Status::from(Shortage { bytes: response.len(), why }.undeliverable())));
        let results: Vec<_> =
            results.iter().map(|result| result.clone().and_then(|_| failed.clone())).collect();
        output::response(self.schema(), self.live(), parts, &results)
    }

    /// The field `live`, if the operation is a live query.
    pub(super) fn live(&self) -> Option<&PlannedField> {
        self.plan.first().filter(|first| first.is(&Source::Live, self.schema()))
    }

    /// The service that each part calls.
    pub(super) fn services(&self) -> impl Iterator<Item = Option<&Service>> {
        self.parts.iter().map(|part| match part {
            Part::Known(_) => None,
            Part::Call { service, .. } => Some(&*self.view.services[*service]),
        })
    }

    /// The error for a subscription that failed midstream.
    pub(super) fn midstream_error(&self, status: &Status) -> Refusal {
        let in_field = |error: Error, field: &PlannedField| {
            error.at(field.at).with_path(vec![field.key.as_str().into()])
        };
        self.plan.iter().fold(Error::from(status), in_field).into()
    }

    fn schema(&self) -> &Schema {
        &self.view.schema
    }
}

/// Estimates the memory that an operation holds while it runs.
fn operation_bytes(selected: &[PlannedField], parts: &[Part]) -> usize {
    let arguments = selected.iter().flat_map(|field| &field.arguments);
    let literals: usize = arguments.map(|(_, value)| cost::values_in(&value.node)).sum();
    let part_bytes = |part: &Part| match part {
        Part::Known(json) => json.len(),
        Part::Call { arguments, .. } => {
            let items = arguments.upload.iter().flatten();
            arguments.json.len() + items.map(|item| item.len() + size_of::<Bytes>()).sum::<usize>()
        }
    };
    OPERATION_OVERHEAD_BYTES + literals * LITERAL_BYTES + parts.iter().map(part_bytes).sum::<usize>()
}

/// Validates and plans a document. Replaces `view` if it lacks a contract that was still loading.
async fn prepare(
    cache: &Mutex<Cache>,
    mut document: Document,
    view: &mut Arc<View>,
    shared: &Shared,
    caller: &Caller,
) -> Result<Arc<Prepared>, Refusal> {
    let mut has_waited = false;
    loop {
        let costed = cost::parse(&document.text, &shared.limits)?;
        let (selections, name) = (costed.selections + costed.values, document.operation_name.as_deref());
        let refusal = match Prepared::new(costed, name, &view.schema, &view.checker).await.map(Arc::new) {
            Ok(prepared) => {
                cache.lock().insert_prepared(document, Arc::clone(&prepared), selections);
                return Ok(prepared);
            }
            Err(refusal) => refusal,
        };
        let loading = unknown_fields::loading_services(shared, caller, view, &document.text);
        if loading.is_empty() || std::mem::replace(&mut has_waited, true) {
            unknown_fields::report_denied(shared, caller, &document.text);
            return Err(refusal);
        }
        let loaded = try_join_all(loading.iter().map(|name| shared.catalog.service(name))).await;
        loaded.map_err(|status| Error::from(&status))?;
        *view = cache.lock().view(shared, caller)?;
        document.view = view.number;
    }
}

async fn introspect(view: &View, prepared: &Prepared, values: &Values) -> Result<Value, Refusal> {
    // async-graphql copies a variable for each use in the document, so it gets only those that can be a
    // condition or the name of a type.
    let is_needed = |value: &Variable| match value {
        Variable::String(name) => name.len() <= TYPE_NAME_BYTES_MAX,
        other => matches!(other, Variable::Boolean(_) | Variable::Null),
    };
    let needed = values.iter().filter(|(_, value)| is_needed(value));
    let mut variables = Variables::default();
    variables.extend(needed.filter_map(|(name, value)| Some((name.clone(), value.clone().into_const()?))));
    view.checker.introspect(&prepared.document, prepared.name.as_deref(), variables).await
}
