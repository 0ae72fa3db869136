//! Refuses a call so that its caller learns nothing of services and methods that the rules hide.

use heck::ToSnakeCase as _;
use qmesh::Caller;
use qmesh_schema::Method;

use crate::dispatch::{access::forbidden, catalog::Service, shared::Shared, status::Status};

/// A service and a method, as a caller has spelled them. They may not exist.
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

    /// The refusal when nothing was found. Only a caller that might call such a method learns `why`.
    pub(crate) fn missing(&self, why: Status) -> Status {
        let (services, method) = (self.shared.catalog.snapshot(), self.method.to_snake_case());
        // Rules have the names in the mesh, and a client of gRPC may use the name in Protobuf.
        let contracts = services.iter().map(|service| &service.contract);
        let meant = contracts.filter(|contract| contract.protobuf().full_name() == self.service);
        let mut names = meant.map(|contract| contract.name()).chain([self.service]);
        // Everybody knows health and reflection, which are the gateway's own.
        let is_own = ["grpc.health.", "grpc.reflection."].iter().any(|own| self.service.starts_with(own));
        let may_know = is_own || names.any(|name| self.shared.allows_named(self.caller, name, &method));
        if may_know { why } else { self.refusal() }
    }

    /// Has only the caller's own words, so it is the same whether the method exists or not.
    fn refusal(&self) -> Status {
        let refusal = forbidden(self.caller, self.service, &self.method.to_snake_case());
        self.shared.counters.count_call(Some(refusal.code));
        refusal
    }
}
