//! Rejects calls without revealing services and methods that the rules hide from the caller.

use heck::ToSnakeCase as _;
use qmesh::Caller;
use qmesh_schema::Method;

use crate::dispatch::{access::forbidden, catalog::Service, shared::Shared, status::Status};

/// The requested service and method, as the caller spelled them. They may not exist.
pub(crate) struct Asked<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) caller: &'a Caller,
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
}

impl Asked<'_> {
    /// Checks the rules for the method that was found.
    ///
    /// # Errors
    /// No rule allows the call.
    pub(crate) fn check(&self, service: &Service, method: &Method) -> Result<(), Status> {
        if self.shared.allows(self.caller, service, method) { Ok(()) } else { Err(self.refusal()) }
    }

    /// The error for a failed lookup. Reveals `why` only if the rules would allow the call.
    pub(crate) fn missing(&self, why: Status) -> Status {
        let (services, method) = (self.shared.catalog.snapshot(), self.method.to_snake_case());
        // Rules use mesh names, but a gRPC client may use the Protobuf name.
        let contracts = services.iter().map(|service| &service.contract);
        let meant = contracts.filter(|contract| contract.protobuf().full_name() == self.service);
        let mut names = meant.map(|contract| contract.name()).chain([self.service]);
        // The gateway's own health and reflection services are no secret.
        let is_own = ["grpc.health.", "grpc.reflection."].iter().any(|own| self.service.starts_with(own));
        let may_know = is_own || names.any(|name| self.shared.allows_named(self.caller, name, &method));
        if may_know { why } else { self.refusal() }
    }

    /// Contains only the caller's input, so it does not reveal whether the method exists.
    fn refusal(&self) -> Status {
        let refusal = forbidden(self.caller, self.service, &self.method.to_snake_case());
        self.shared.counters.count_call(Some(refusal.code));
        refusal
    }
}
