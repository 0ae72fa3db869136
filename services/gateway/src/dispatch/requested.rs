//! Explains why a call is rejected, without revealing services and methods that the rules hide.

use std::sync::Arc;

use heck::ToSnakeCase as _;
use qmesh::{Caller, Code, outside::similar_name};
use qmesh_schema::Method;

use crate::dispatch::{catalog::Service, shared::Shared, status::Status};

/// The requested service and method, as the caller spelled them. They may not exist.
pub(crate) struct RequestedMethod<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) caller: &'a Caller,
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
}

impl RequestedMethod<'_> {
    /// Looks up the service.
    ///
    /// # Errors
    /// As [`missing`](Self::missing).
    pub(crate) async fn find_service(&self) -> Result<Arc<Service>, Status> {
        self.shared.catalog.service(self.service).await.map_err(|why| self.missing(why))
    }

    /// The error for a method that the service's contract does not offer to external clients.
    pub(crate) fn no_method(&self, service: &Service) -> Status {
        let allowed = self.allowed_methods(service);
        let hint = match self.rust_only(service) {
            _ if qmesh_http::is_http_service(&self.shared.node, service.contract.name()) => {
                "; it is an HTTP service, which --gateway-http publishes".to_owned()
            }
            Some(why) => format!(" for external clients; {why}"),
            None if self.method.is_empty() => {
                "; a path is /SERVICE/METHOD, and `qmesh forward` reaches an exposed server".to_owned()
            }
            None if allowed.is_empty() || similar_name(self.method, allowed.clone()).is_some() => {
                String::new()
            }
            None => format!("; it has {}", allowed.join(", ")),
        };
        let text = format!("{} has no method {:.200}{hint}", service.contract.name(), self.method);
        self.missing(Status::refusal(Code::Unimplemented, text))
    }

    /// Explains why the method is not available, if it is internal or works only from Rust.
    pub(crate) fn rust_only(&self, service: &Service) -> Option<String> {
        service.contract.why_unavailable(&self.method.to_snake_case())
    }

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
        match (may_reveal, why.code) {
            (true, Code::Unimplemented) => Status { text: why.text + &self.suggestion(), ..why },
            (true, _) => why,
            (false, _) => self.refusal(),
        }
    }

    /// Returns `; did you mean NAME?` for a misspelled service or method, or else an empty string. It
    /// considers only what the caller may call, so it is the same whether or not a hidden name exists.
    pub(crate) fn suggestion(&self) -> String {
        let services = self.shared.catalog.snapshot();
        let is_visible = |service: &&Arc<Service>| {
            service.contract.methods().iter().any(|method| self.shared.allows(self.caller, service, method))
        };
        let is_named = |service: &&Arc<Service>| {
            [service.contract.name(), service.contract.protobuf().full_name()].contains(&self.service)
        };
        let similar = match services.iter().filter(is_named).find(is_visible) {
            Some(service) => similar_name(self.method, self.allowed_methods(service)),
            None => {
                similar_name(self.service, services.iter().filter(is_visible).map(|it| it.contract.name()))
            }
        };
        similar.map_or_else(String::new, |name| format!("; did you mean {name}?"))
    }

    fn allowed_methods<'s>(&self, service: &'s Service) -> Vec<&'s str> {
        let methods = service.contract.methods().iter();
        let allowed = methods.filter(|method| self.shared.allows(self.caller, service, method));
        allowed.map(|method| method.pascal_name.as_str()).collect()
    }

    /// Builds and counts the rejection. It does not reveal whether the method exists.
    fn refusal(&self) -> Status {
        let method = self.method.to_snake_case();
        self.shared.node.report_refusal(self.caller, self.service, &method);
        let refusal = self.shared.forbidden(self.caller, self.service, &method);
        self.shared.counters.count_call(Some(refusal.code));
        Status { text: refusal.text + &self.suggestion(), ..refusal }
    }
}
