//! Finds the methods that an invalid document names, and that exist outside the caller's schema.

use std::collections::{BTreeMap, BTreeSet};

use heck::ToSnakeCase as _;
use qmesh::Caller;

use super::view::View;
use crate::dispatch::shared::Shared;

/// Reports the methods that the rules deny.
pub(super) fn report_denied(shared: &Shared, caller: &Caller, document: &str) {
    let fields: BTreeSet<_> =
        fields(document).map(|(service, method)| fold(service) + &fold(method)).collect();
    for service in shared.catalog.snapshot().iter() {
        let name = service.contract.name();
        for method in service.contract.methods() {
            if fields.contains(&(fold(name) + &fold(&method.name))) && !shared.allows(caller, service, method)
            {
                shared.node.report_refusal(caller, name, &method.name);
            }
        }
    }
}

/// Returns the services that are in the directory, but whose contracts `view` lacks. Omits those that the rules hide.
pub(super) fn loading_services(shared: &Shared, caller: &Caller, view: &View, document: &str) -> Vec<String> {
    let mut methods = BTreeMap::<_, BTreeSet<_>>::new();
    for (service, rest) in fields(document) {
        // Services with similar names have a hash before the method.
        methods.entry(fold(service)).or_default().extend(rest.rsplit('_').next());
    }
    let known: BTreeSet<_> = view.services.iter().map(|service| service.contract.name()).collect();
    let is_requested = |name: &str| {
        methods
            .get(&fold(name))
            .into_iter()
            .flatten()
            .any(|method| shared.allows_named(caller, name, &method.to_snake_case()))
    };
    let directory = shared.node.directory().snapshot();
    directory
        .service_names()
        .filter(|name| !known.contains(name) && is_requested(name))
        .map(str::to_owned)
        .collect()
}

/// The words of the form `service_method`.
fn fields(document: &str) -> impl Iterator<Item = (&str, &str)> {
    document
        .split(|it: char| !it.is_ascii_alphanumeric() && it != '_')
        .filter_map(|word| word.trim_start_matches('_').split_once('_'))
}

fn fold(name: &str) -> String {
    name.replace(|it: char| !it.is_ascii_alphanumeric(), "").to_ascii_lowercase()
}
