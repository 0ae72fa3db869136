//! Compares two lock files and reports which callers each change breaks.

mod clients;
mod values;
mod wire;

use std::collections::BTreeMap;

use qmesh::description::{MethodDescription, StateDescription, TypeDescription};
use serde::Serialize;

pub use self::clients::Client;
use self::{
    clients::Clients,
    values::{Comparison, Flow},
};
use crate::{Contract, ContractError, Lock, Method, contract::marks::is_internal};

/// A change that breaks some callers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Break {
    /// The name of the service.
    pub service: String,
    /// The place of the change: a method `add_item`, a parameter `add_item(count)` or a field `Item.sku`.
    /// Empty if the change affects the whole service.
    pub place: String,
    /// The change, such as `is removed`.
    pub change: String,
    /// Callers built against the old contract that break when they call the new service.
    pub old_callers: Vec<Client>,
    /// Callers built against the new contract that break when they call the old service.
    pub new_callers: Vec<Client>,
}

/// The broken callers, keyed by [`Break::place`] and [`Break::change`].
#[derive(Default)]
struct Findings(BTreeMap<(String, String), Impact>);

/// The kinds of old and new callers that one change breaks.
#[derive(Clone, Copy, Default)]
struct Impact {
    old_callers: Clients,
    new_callers: Clients,
}

/// The changes from `old` to `new` that break a caller, sorted by service and place.
///
/// For a Rust-only method, the signature is compared, but the fields of its types are not.
///
/// # Errors
/// A description in one of the locks cannot be used.
pub fn check(old: &Lock, new: &Lock) -> Result<Vec<Break>, ContractError> {
    let mut services = BTreeMap::<_, Findings>::new();
    for before in old.descriptions() {
        let findings = services.entry(&before.service).or_default();
        let before = Contract::new(before.clone(), old)?;
        match new.description(before.name()) {
            Some(after) => {
                let after = Contract::new(after.clone(), new)?;
                findings.contracts(&before, &after);
                findings.internal_methods(&before, &after)?;
            }
            None if before.is_internal() => findings.add("", "is removed", Impact::old(Clients::RUST)),
            None => findings.add("", "is removed", Impact::old(Clients::ALL)),
        }
    }
    for after in new.descriptions().filter(|after| old.description(&after.service).is_none()) {
        let is_hidden = Contract::new(after.clone(), new)?.is_internal();
        let clients = if is_hidden { Clients::RUST } else { Clients::ALL };
        services.entry(&after.service).or_default().add("", "is new", Impact::new(clients));
    }
    let breaks = services.into_iter().flat_map(|(service, findings)| {
        findings.0.into_iter().map(|((place, change), impact)| Break {
            service: service.clone(),
            place,
            change,
            old_callers: impact.old_callers.list(),
            new_callers: impact.new_callers.list(),
        })
    });
    Ok(breaks.collect())
}

// === impl Findings ===

impl Findings {
    fn add(&mut self, place: &str, change: &str, impact: Impact) {
        if impact.old_callers | impact.new_callers != Clients::NONE {
            let known = self.0.entry((place.to_owned(), change.to_owned())).or_default();
            known.old_callers = known.old_callers | impact.old_callers;
            known.new_callers = known.new_callers | impact.new_callers;
        }
    }

    /// Records a change if `old` and `new` differ.
    fn record_if_differs(&mut self, place: &str, old: &str, new: &str, clients: Clients) {
        if old != new {
            self.add(place, &format!("changes from {old} to {new}"), Impact::both(clients));
        }
    }

    /// Compares two versions of a contract.
    fn contracts(&mut self, old: &Contract, new: &Contract) {
        let origin =
            |contract: &Contract| if is_from_proto(contract) { "a .proto file" } else { "a Rust trait" };
        self.record_if_differs("", origin(old), origin(new), Clients::RUST | Clients::GRPC);
        self.record_if_differs("", old.protobuf().full_name(), new.protobuf().full_name(), Clients::GRPC);
        self.states(old.description().state(), new.description().state());
        for before in &old.description().methods {
            match method_description(new, &before.name) {
                Some(after) => self.signatures(before, after),
                None => self.add(&before.name, "is removed", Impact::old(callers(old, &before.name))),
            }
        }
        for after in
            new.description().methods.iter().filter(|after| method_description(old, &after.name).is_none())
        {
            self.add(&after.name, "is new", Impact::new(callers(new, &after.name)));
        }
        for method in new.rust_only().iter().filter(|method| external_method(old, &method.name).is_some()) {
            self.add(&method.name, "works from Rust only now", Impact::old(Clients::EXTERNAL));
        }
        for method in old.rust_only().iter().filter(|method| external_method(new, &method.name).is_some()) {
            self.add(&method.name, "worked from Rust only", Impact::new(Clients::EXTERNAL));
        }
        let pairs: Vec<_> = old
            .methods()
            .iter()
            .filter_map(|before| Some((before, external_method(new, &before.name)?)))
            .collect();
        let mut comparison = Comparison::new(old, new, self);
        for (before, after) in &pairs {
            methods(&mut comparison, before, after);
        }
        comparison.finish();
        if is_from_proto(old) && is_from_proto(new) {
            wire::compare(&pairs, self);
        }
    }

    /// Compares the methods that are internal in either version. Their types still matter to Rust callers.
    fn internal_methods(&mut self, old: &Contract, new: &Contract) -> Result<(), ContractError> {
        let hides = |contract: &Contract, name: &str| {
            method_description(contract, name).is_some() && is_internal(contract.description(), name)
        };
        for method in old.methods().iter().filter(|it| hides(new, &it.name)) {
            self.add(&method.name, "is internal now", Impact::old(Clients::EXTERNAL));
        }
        for method in new.methods().iter().filter(|it| hides(old, &it.name)) {
            self.add(&method.name, "was internal", Impact::new(Clients::EXTERNAL));
        }
        if old.description().methods.iter().any(|it| hides(old, &it.name) || hides(new, &it.name)) {
            let unmarked =
                |it: &Contract| Contract::new(it.description().clone().with_marks(&[]), &Lock::default());
            let mut all = Self::default();
            all.contracts(&unmarked(old)?, &unmarked(new)?);
            for ((place, change), impact) in all.0 {
                let [old_callers, new_callers] =
                    [impact.old_callers, impact.new_callers].map(|it| it - Clients::EXTERNAL);
                self.add(&place, &change, Impact { old_callers, new_callers });
            }
        }
        Ok(())
    }

    /// Compares two versions of a durable service's state. State that is lost or unreadable affects all callers.
    fn states(&mut self, old: Option<StateDescription>, new: Option<StateDescription>) {
        let Some(old) = old else { return };
        let mut add = |change: &str| self.add("stored state", change, Impact::old(Clients::ALL));
        let Some(new) = new else { return add("is no longer durable") };
        if new.version == old.version && new.shape != old.shape {
            add(&format!(
                "changes its shape without a migration from version {0} (Rust: `.migrate({0}, …)`)",
                old.version
            ));
        }
        for version in old.migrates.iter().chain([&old.version]) {
            if *version != new.version && !new.migrates.contains(version) {
                add(&format!("of version {version} is no longer read"));
            }
        }
    }

    /// Compares two versions of a method's signature as Rust callers see it. Types are compared by their
    /// names as written in the contract, because a Rust caller and a service compare those names at run time.
    fn signatures(&mut self, old: &MethodDescription, new: &MethodDescription) {
        let name = &old.name;
        self.record_if_differs(name, call_kind(old), call_kind(new), Clients::RUST);
        for before in &old.parameters {
            let place = format!("{name}({})", before.name);
            match new.parameters.iter().find(|after| after.name == before.name) {
                Some(after) => self.record_if_differs(&place, &before.ty.rust, &after.ty.rust, Clients::RUST),
                None => self.add(&place, "is removed", removed_parameter_impact(&before.ty)),
            }
        }
        for after in new
            .parameters
            .iter()
            .filter(|after| old.parameters.iter().all(|before| before.name != after.name))
        {
            self.add(
                &format!("{name}({})", after.name),
                "is new",
                removed_parameter_impact(&after.ty).reversed(),
            );
        }
        let spelling = |ty: Option<&TypeDescription>| ty.map_or("none", |ty| &ty.rust).to_owned();
        if let (Some(before), Some(after)) = (&old.upload, &new.upload) {
            self.record_if_differs(&format!("{name}, item"), &before.rust, &after.rust, Clients::RUST);
        }
        self.record_if_differs(&format!("{name}, answer"), &old.answer.rust, &new.answer.rust, Clients::RUST);
        let (before, after) = (spelling(old.error.as_ref()), spelling(new.error.as_ref()));
        self.record_if_differs(&format!("{name}, error"), &before, &after, Clients::RUST);
    }
}

// === impl Impact ===

impl Impact {
    /// A change that breaks only old callers.
    const fn old(clients: Clients) -> Self {
        Self { old_callers: clients, new_callers: Clients::NONE }
    }

    /// A change that breaks only new callers.
    const fn new(clients: Clients) -> Self {
        Self::old(clients).reversed()
    }

    const fn both(clients: Clients) -> Self {
        Self { old_callers: clients, new_callers: clients }
    }

    /// The impact of the opposite change.
    const fn reversed(self) -> Self {
        Self { old_callers: self.new_callers, new_callers: self.old_callers }
    }
}

/// Compares two versions of a method that external clients can call.
fn methods(comparison: &mut Comparison<'_>, old: &Method, new: &Method) {
    let name = &*old.name;
    let call_kinds = [(comparison.old, old), (comparison.new, new)]
        .map(|(contract, method)| method_description(contract, &method.name).map_or("", call_kind));
    if call_kinds[0] != call_kinds[1] {
        return comparison.findings.record_if_differs(name, call_kinds[0], call_kinds[1], Clients::EXTERNAL);
    }
    let findings = &mut *comparison.findings;
    findings.record_if_differs(name, &old.pascal_name, &new.pascal_name, Clients::EXTERNAL);
    if !(old.upload || old.download || old.one_way || new.is_query_and_mutation) {
        let receiver = |method: &Method| match method {
            Method { is_query_and_mutation: true, .. } => "a query and a mutation",
            Method { is_shared_write: true, keeps_query: false, .. } => "a mutation",
            Method { reads_only: true, .. } => "&self",
            _ => "&mut self",
        };
        findings.record_if_differs(name, receiver(old), receiver(new), Clients::GRAPHQL);
    }
    for rule in old.http.rules() {
        if !new.http.rules().iter().any(|kept| kept.pattern() == rule.pattern()) {
            findings.add(name, &format!("loses the route {rule}"), Impact::old(Clients::JSON));
        }
    }
    let stream = |method: &Method| {
        if method.opens_with_arguments { "parameters and a stream" } else { "only a stream" }
    };
    findings.record_if_differs(name, stream(old), stream(new), Clients::GRPC | Clients::JSON);
    comparison.parameters(name, &old.parameters, &new.parameters);
    if let (Some(before), Some(after)) = (&old.upload_item, &new.upload_item) {
        comparison.top_level(&format!("{name}, item"), before, after, Flow::ToService);
    }
    comparison.top_level(&format!("{name}, answer"), &old.answer, &new.answer, Flow::ToCaller);
    if let (Some(before), Some(after)) = (&old.error, &new.error) {
        comparison.top_level(&format!("{name}, error"), before, after, Flow::Error);
    }
}

/// The impact on Rust callers of a parameter that exists only in the old contract.
fn removed_parameter_impact(ty: &TypeDescription) -> Impact {
    // A service passes `None` for an optional parameter that the caller omits.
    if ty.rust.starts_with("Option<") { Impact::old(Clients::RUST) } else { Impact::both(Clients::RUST) }
}

fn call_kind(method: &MethodDescription) -> &'static str {
    match (method.upload.is_some(), method.download) {
        _ if method.one_way => "one-way",
        (false, false) => "one answer",
        (true, false) => "a stream in",
        (false, true) => "a stream out",
        (true, true) => "streams in and out",
    }
}

/// The kinds of clients that can call `method`.
fn callers(contract: &Contract, method: &str) -> Clients {
    if external_method(contract, method).is_some() { Clients::ALL } else { Clients::RUST }
}

fn external_method<'a>(contract: &'a Contract, name: &str) -> Option<&'a Method> {
    contract.methods().iter().find(|method| *method.name == *name)
}

fn method_description<'a>(contract: &'a Contract, name: &str) -> Option<&'a MethodDescription> {
    contract.description().methods.iter().find(|method| method.name == name)
}

fn is_from_proto(contract: &Contract) -> bool {
    contract.description().protobuf.is_some()
}
