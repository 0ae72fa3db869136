//! Compares the types of two versions of a contract.
//!
//! A change breaks a caller if one side may write a value that the other side rejects or misreads.

use std::collections::BTreeSet;

use super::{Findings, Impact, clients::Clients, is_from_proto};
use crate::{
    Contract,
    protobuf::is_message,
    types::{Field, Integer, Length, Record, Shape, Tagging, Type, Variant},
};

/// Which way a value travels.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Flow {
    ToService,
    ToCaller,
    /// To the caller, as the service's own error. gRPC carries only the error's text.
    Error,
}

/// Whether a value has its own Protobuf field, or is in a position that allows only a single value, such as a
/// list item or a map value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Field,
    Single,
}

/// The location at which two types are compared. `place` is reported as
/// [`Break::place`](super::Break::place).
#[derive(Clone, Copy)]
struct Location<'a> {
    place: &'a str,
    flow: Flow,
    /// The outermost types at this location, used to describe a change.
    old: &'a Type,
    new: &'a Type,
}

/// Compares the types of the `old` and `new` contract, and records the breaking changes in `findings`.
pub(super) struct Comparison<'a> {
    pub(super) old: &'a Contract,
    pub(super) new: &'a Contract,
    pub(super) findings: &'a mut Findings,
    /// A work queue for pairs of named types, which can be recursive.
    queue: Vec<(Type, Type, Flow)>,
    visited: BTreeSet<(Type, Type, Flow)>,
}

// === impl Comparison ===

impl<'a> Comparison<'a> {
    pub(super) fn new(old: &'a Contract, new: &'a Contract, findings: &'a mut Findings) -> Self {
        Self { old, new, findings, queue: Vec::new(), visited: BTreeSet::new() }
    }

    pub(super) fn parameters(&mut self, method: &str, old: &Record, new: &Record) {
        self.records(&|name| format!("{method}({name})"), old, new, Flow::ToService);
    }

    /// Compares the types of top-level values.
    pub(super) fn top_level(&mut self, place: &str, old: &Type, new: &Type, flow: Flow) {
        let location = Location { place, flow, old, new };
        if is_message(old, self.old.types()) != is_message(new, self.new.types()) {
            self.record_type_change(location, Impact::both(Clients::GRPC));
        }
        self.types(location, old, new, Position::Field);
    }

    /// Compares the named types encountered so far.
    pub(super) fn finish(mut self) {
        while let Some((old, new, flow)) = self.queue.pop() {
            let (Some(before), Some(after)) = (self.old.types().shape(&old), self.new.types().shape(&new))
            else {
                continue;
            };
            let name = &new.to_string();
            if old != new {
                self.add(
                    name,
                    &format!("was named {old}"),
                    flow,
                    Impact::both(Clients::GRAPHQL.when(flow != Flow::Error)),
                );
            }
            if shape_name(before) != shape_name(after) {
                self.add(
                    name,
                    &format!("changes from {} to {}", shape_name(before), shape_name(after)),
                    flow,
                    Impact::both(broken_by_shape_change(before, after)),
                );
            }
            match (before, after) {
                (Shape::Record(before), Shape::Record(after)) => {
                    self.records(&|field| format!("{name}.{field}"), before, after, flow);
                }
                (Shape::Record(_), _) | (_, Shape::Record(_)) => {}
                (
                    Shape::Enum(old_variants) | Shape::Union(_, old_variants),
                    Shape::Enum(new_variants) | Shape::Union(_, new_variants),
                ) => {
                    let has_tag = |shape: &Shape| matches!(shape, Shape::Union(Tagging::Internal { .. }, _));
                    self.variants(name, old_variants, new_variants, flow, has_tag(before) && has_tag(after));
                }
            }
        }
    }

    fn records(&mut self, place: &dyn Fn(&str) -> String, old: &Record, new: &Record, flow: Flow) {
        let pairs = pair(&old.fields, &new.fields, |field| (&field.name, field.number));
        for members in pairs {
            match members {
                (Some(before), Some(after)) => self.fields(&place(&after.name), before, after, flow),
                (Some(before), None) => {
                    self.add(&place(&before.name), "is removed", flow, removal_impact(before, new, flow))
                }
                (None, Some(after)) => {
                    self.add(
                        &place(&after.name),
                        "is new",
                        flow,
                        removal_impact(after, old, flow).reversed(),
                    );
                }
                (None, None) => {}
            }
        }
    }

    fn fields(&mut self, place: &str, old: &Field, new: &Field, flow: Flow) {
        self.compare_name_and_number(place, (&old.name, old.number), (&new.name, new.number), flow);
        self.types(Location { place, flow, old: &old.ty, new: &new.ty }, &old.ty, &new.ty, Position::Field);
        let (was_mandatory, is_mandatory) = (is_mandatory(old, flow), is_mandatory(new, flow));
        // Skip a change that adds or removes `Option`, which is already reported as a type change.
        if was_mandatory != is_mandatory && old.ty.takes_null() == new.ty.takes_null() {
            let change = if is_mandatory { "is required now" } else { "may be left out now" };
            let impact = flow.impact_of(was_mandatory, is_mandatory, |written, read| {
                (Clients::ALL - Clients::GRPC).when(read && !written)
            });
            self.add(place, change, flow, impact);
        }
    }

    /// Compares the variants of an enum. If both versions are internally tagged, a variant without a payload
    /// is treated as a variant whose payload has no fields.
    fn variants(
        &mut self,
        owner: &str,
        old: &[Variant],
        new: &[Variant],
        flow: Flow,
        are_internally_tagged: bool,
    ) {
        let removal_impact = flow.impact_of(true, false, |written, read| Clients::ALL.when(written && !read));
        for members in pair(old, new, |variant| (&variant.name, variant.number)) {
            let Some(place) = members.1.or(members.0).map(|variant| format!("{owner}::{}", variant.name))
            else {
                continue;
            };
            let (Some(before), Some(after)) = members else {
                let (change, impact) = if members.0.is_some() {
                    ("is removed", removal_impact)
                } else {
                    ("is new", removal_impact.reversed())
                };
                self.add(&place, change, flow, impact);
                continue;
            };
            self.compare_name_and_number(
                &place,
                (&before.name, before.number),
                (&after.name, after.number),
                flow,
            );
            match (&before.payload, &after.payload) {
                (None, None) => {}
                (Some(old), Some(new)) => {
                    self.types(Location { place: &place, flow, old, new }, old, new, Position::Single)
                }
                (old, new) if are_internally_tagged => {
                    let none = Record::default();
                    let old = old.as_ref().and_then(|ty| self.old.types().record(ty)).unwrap_or(&none);
                    let new = new.as_ref().and_then(|ty| self.new.types().record(ty)).unwrap_or(&none);
                    self.records(&|field| format!("{place}.{field}"), old, new, flow);
                }
                (old, new) => {
                    let (old, new) =
                        (old.as_ref().unwrap_or(&Type::Unit), new.as_ref().unwrap_or(&Type::Unit));
                    self.record_type_change(
                        Location { place: &place, flow, old, new },
                        Impact::both(Clients::ALL),
                    );
                }
            }
        }
    }

    /// Compares a member's name and number. Protobuf identifies a member by number, and all other formats by
    /// name.
    fn compare_name_and_number(&mut self, place: &str, old: (&str, u32), new: (&str, u32), flow: Flow) {
        if old.0 != new.0 {
            self.add(
                place,
                &format!("was named {}", old.0),
                flow,
                Impact::both(Clients::ALL - Clients::GRPC),
            );
        }
        if old.1 != new.1 {
            self.add(
                place,
                &format!("changes its number from {} to {}", old.1, new.1),
                flow,
                Impact::both(Clients::GRPC),
            );
        }
    }

    fn types(&mut self, location: Location<'_>, old: &Type, new: &Type, position: Position) {
        let flow = location.flow;
        match (old, new) {
            (Type::Optional(old), Type::Optional(new)) => self.types(location, old, new, Position::Single),
            (Type::Optional(inner), plain) | (plain, Type::Optional(inner)) => {
                let was_optional = matches!(old, Type::Optional(_));
                let is_wrapped =
                    position == Position::Single || matches!(plain, Type::List(..) | Type::Map(..));
                // A proto3 client omits a zero, which the service then reads as `None`.
                let loses_zero = flow == Flow::ToService && !matches!(plain, Type::Named(_) | Type::Tuple(_));
                let impact = flow.impact_of(was_optional, !was_optional, |writes_null, _| {
                    Clients::ALL.when(writes_null) | Clients::GRPC.when(is_wrapped || loses_zero)
                });
                self.record_type_change(location, impact);
                let (old, new) = if was_optional { (&**inner, plain) } else { (plain, &**inner) };
                self.types(location, old, new, Position::Single);
            }
            (Type::List(old, before), Type::List(new, after)) => {
                self.lengths(location, *before, *after);
                self.types(location, old, new, Position::Single);
            }
            (Type::Tuple(old), Type::Tuple(new)) if old.len() == new.len() => {
                old.iter().zip(new).for_each(|(old, new)| self.types(location, old, new, Position::Field));
            }
            (Type::Map(before, old), Type::Map(after, new)) => {
                self.types(location, &before.ty(), &after.ty(), Position::Single);
                self.types(location, old, new, Position::Single);
            }
            (Type::Named(_), Type::Named(_)) => {
                let pair = (old.clone(), new.clone(), flow);
                if self.visited.insert(pair.clone()) {
                    self.queue.push(pair);
                }
            }
            (Type::Integer(old), Type::Integer(new)) => {
                let impact =
                    flow.impact_of(*old, *new, |written, read| broken_by_integer_change(written, read, flow));
                if location.old.to_string() == location.new.to_string() {
                    let change = format!(
                        "changes its range from {}..={} to {}..={}",
                        old.min, old.max, new.min, new.max
                    );
                    self.add(location.place, &change, flow, impact);
                } else {
                    self.record_type_change(location, impact);
                }
            }
            (Type::String(old), Type::String(new)) => {
                self.lengths(location, old.length, new.length);
                let impact = flow.impact_of(&old.format, &new.format, |written, read| {
                    Clients::ALL.when(read.is_some() && read != written)
                });
                let [old, new] = [old, new].map(|text| text.format.as_deref().unwrap_or("any text"));
                self.add(location.place, &format!("changes from {old} to {new}"), flow, impact);
            }
            (Type::Float, Type::Double) | (Type::Double, Type::Float) => {
                self.record_type_change(location, Impact::both(Clients::GRPC))
            }
            _ => self.record_type_change(location, Impact::both(Clients::ALL.when(old != new))),
        }
    }

    fn lengths(&mut self, location: Location<'_>, old: Length, new: Length) {
        let impact = location.flow.impact_of(old, new, |written, read| {
            Clients::ALL.when(
                written.min < read.min || written.max.unwrap_or(u64::MAX) > read.max.unwrap_or(u64::MAX),
            )
        });
        self.add(location.place, &format!("changes its length from {old} to {new}"), location.flow, impact);
    }

    fn record_type_change(&mut self, location: Location<'_>, impact: Impact) {
        self.add(
            location.place,
            &format!("changes from {} to {}", location.old, location.new),
            location.flow,
            impact,
        );
    }

    /// Records a change, after two adjustments to `impact`. A change to an error type never breaks gRPC
    /// clients. In a `.proto` contract, other changes break Rust clients exactly when they break gRPC
    /// clients.
    fn add(&mut self, place: &str, change: &str, flow: Flow, impact: Impact) {
        let rust_speaks_protobuf = is_from_proto(self.old) && is_from_proto(self.new);
        let adjust = |clients: Clients| match flow {
            Flow::Error => clients - Clients::GRPC,
            _ if rust_speaks_protobuf => {
                (clients - Clients::RUST) | Clients::RUST.when(clients.has(Clients::GRPC))
            }
            _ => clients,
        };
        let (old_callers, new_callers) = (adjust(impact.old_callers), adjust(impact.new_callers));
        self.findings.add(place, change, Impact { old_callers, new_callers });
    }
}

// === impl Flow ===

impl Flow {
    /// Computes a change's impact. `breaks` takes the writer's version and the reader's version, and returns
    /// the clients that break. It is called once for old callers and once for new callers.
    fn impact_of<T: Copy>(self, old: T, new: T, breaks: impl Fn(T, T) -> Clients) -> Impact {
        let impact = Impact { old_callers: breaks(old, new), new_callers: breaks(new, old) };
        if self == Self::ToService { impact } else { impact.reversed() }
    }
}

/// The impact of removing `field`. `other` is the version of the record that lacks the field.
fn removal_impact(field: &Field, other: &Record, flow: Flow) -> Impact {
    // A `closed` record rejects unknown fields.
    let mut impact = flow.impact_of(true, false, |is_written, _| match is_written {
        true if other.closed && flow == Flow::ToService => Clients::ALL - Clients::GRPC,
        true => Clients::RUST.when(other.closed),
        false => {
            Clients::ALL.when(field.required)
                | (Clients::EXTERNAL - Clients::GRPC).when(is_mandatory(field, flow))
        }
    });
    // GraphQL rejects a query that names an unknown field.
    impact.old_callers = impact.old_callers | Clients::GRAPHQL.when(flow != Flow::Error);
    impact
}

/// Whether the reader of a value can rely on `field` being present.
fn is_mandatory(field: &Field, flow: Flow) -> bool {
    if flow == Flow::ToService { field.required } else { field.always_sent }
}

fn broken_by_integer_change(written: Integer, read: Integer, flow: Flow) -> Clients {
    // GraphQL's `Int` is an `i32`. Each wider type has its own scalar.
    let scalar = |integer: Integer| {
        (integer.unrestricted().max > i32::MAX as u128).then_some((integer.bits, integer.signed))
    };
    // JSON has wide integers as strings and narrow ones as numbers. A caller that sends a number to a wide
    // parameter does not break, because the gateway accepts both forms there.
    let spelling_differs =
        written.is_wide() != read.is_wide() && (written.is_wide() || flow != Flow::ToService);
    Clients::ALL.when(written.min < read.min || written.max > read.max)
        | Clients::GRPC.when((written.bits == 128) != (read.bits == 128))
        | (Clients::JSON | Clients::TYPESCRIPT).when(spelling_differs)
        | Clients::GRAPHQL.when(scalar(written) != scalar(read))
}

fn shape_name(shape: &Shape) -> String {
    match shape {
        Shape::Record(_) => "a struct".to_owned(),
        Shape::Enum(_) => "an enum without data".to_owned(),
        Shape::Union(Tagging::External, _) => "an enum with data".to_owned(),
        Shape::Union(Tagging::Internal { tag }, _) => format!("an enum with the tag {tag:?}"),
        Shape::Union(Tagging::Untagged, _) => "an untagged enum".to_owned(),
    }
}

/// The clients that break when a type changes its shape.
fn broken_by_shape_change(old: &Shape, new: &Shape) -> Clients {
    match (old, new) {
        (Shape::Enum(_), Shape::Union(Tagging::External, _))
        | (Shape::Union(Tagging::External, _), Shape::Enum(_)) => Clients::GRPC | Clients::GRAPHQL,
        (Shape::Union(..), Shape::Union(..)) => Clients::ALL - Clients::GRPC,
        _ => Clients::ALL,
    }
}

/// Pairs members by name, then pairs the remainder by number. Some may stay unpaired.
fn pair<'m, T>(
    old: &'m [T],
    new: &'m [T],
    identity: impl Fn(&'m T) -> (&'m String, u32),
) -> Vec<(Option<&'m T>, Option<&'m T>)> {
    let (mut pairs, mut unpaired): (Vec<_>, Vec<_>) =
        (old.iter().map(|before| (before, None)).collect(), new.iter().collect());
    for by_name in [true, false] {
        for (before, after) in pairs.iter_mut().filter(|(_, after)| after.is_none()) {
            let (name, number) = identity(*before);
            let is_same = |other: &&'m T| {
                if by_name { identity(*other).0 == name } else { identity(*other).1 == number }
            };
            *after = unpaired.iter().position(is_same).map(|index| unpaired.remove(index));
        }
    }
    let pairs = pairs.into_iter().map(|(before, after)| (Some(before), after));
    pairs.chain(unpaired.into_iter().map(|after| (None, Some(after)))).collect()
}
