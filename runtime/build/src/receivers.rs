//! Selects the receiver of each method: `&self` or `&mut self`.

use std::collections::BTreeMap;

use prost_types::method_options::IdempotencyLevel;
use protox::prost_reflect::ServiceDescriptor;

use crate::BuildError;

/// The receiver of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receiver {
    Shared,
    Exclusive,
}

/// The receivers chosen by the build script, keyed by the full name of a service or method.
#[derive(Clone, Debug, Default)]
pub(crate) struct Receivers(BTreeMap<String, Receiver>);

impl Receiver {
    pub(crate) const fn code(self) -> &'static str {
        match self {
            Self::Shared => "&self",
            Self::Exclusive => "&mut self",
        }
    }
}

impl Receivers {
    pub(crate) fn choose(&mut self, name: String, receiver: Receiver) {
        self.0.insert(name, receiver);
    }

    /// Checks that each name refers to a service or a method.
    pub(crate) fn check(&self, services: &[ServiceDescriptor]) -> Result<(), BuildError> {
        let has = |service: &ServiceDescriptor, name: &str| {
            service.full_name() == name || service.methods().any(|method| method.full_name() == name)
        };
        let unknown = self.0.keys().find(|name| !services.iter().any(|service| has(service, name)));
        unknown.map_or(Ok(()), |name| {
            let services = services.iter().map(|service| service.full_name().to_owned()).collect();
            Err(BuildError::UnknownName { name: name.clone(), services })
        })
    }

    /// The receiver of a method of the service with this full name.
    pub(crate) fn for_method(&self, service: &str, method: &str, level: IdempotencyLevel) -> Receiver {
        let chosen = self.0.get(&format!("{service}.{method}")).or_else(|| self.0.get(service));
        let by_level =
            if level == IdempotencyLevel::NoSideEffects { Receiver::Shared } else { Receiver::Exclusive };
        chosen.copied().unwrap_or(by_level)
    }
}
