//! Rejects calls without revealing services and methods that the rules hide from the caller.

use heck::ToSnakeCase as _;
use qmesh::Caller;
use qmesh_schema::Method;

use crate::dispatch::{access::forbidden, catalog::Service, shared::Shared, status::Status};

/// The requested service and method, as the caller spelled them. They may not exist.
pub(crate) struct RequestedMethod<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) caller: &'a Caller,
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
}

impl RequestedMethod<'_> {
    /// Checks the rules for the method that was found.
    ///
    /// # Errors
    /// No rule allows the call.
    pub(crate) fn check(&self, service: &Service, method: &Method) -> Result<(), Status> {
        if self.shared.allows(self.caller, service, method) { Ok(()) } else { Err(self.refusal()) }
    }

    /// The error for a failed lookup. Returns `why`, the lookup's own error, only if the rules would allow
    /// the call. Otherwise returns the rejection for a forbidden call.
    pub(crate) fn missing(&self, why: Status) -> Status {
        let (services, method) = (self.shared.catalog.snapshot(), self.method.to_snake_case());
        // Look up the service's mesh name: rules use mesh names, but a gRPC client may use the Protobuf name.
        let contracts = services.iter().map(|service| &service.contract);
        let matching = contracts.filter(|contract| contract.protobuf().full_name() == self.service);
        let mut names = matching.map(|contract| contract.name()).chain([self.service]);
        // Always reveal `why` for the gateway's own health and reflection services.
        let is_gateway_service =
            ["grpc.health.", "grpc.reflection."].iter().any(|own| self.service.starts_with(own));
        let may_reveal =
            is_gateway_service || names.any(|name| self.shared.allows_named(self.caller, name, &method));
        if may_reveal { why } else { self.refusal() }
    }

    /// Builds and counts the rejection. It contains only the caller's input, so it does not reveal whether
    /// the method exists.
    fn refusal(&self) -> Status {
        let refusal = forbidden(self.caller, self.service, &self.method.to_snake_case());
        self.shared.counters.count_call(Some(refusal.code));
        refusal
    }
}
