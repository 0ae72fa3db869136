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
    /// To the caller, as the service's own error. gRPC carries only its text.
    Error,
}

/// Whether a value has its own Protobuf field, or is in a position that allows only a single value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Field,
    Single,
}

/// The location at which two types are compared.
#[derive(Clone, Copy)]
struct Spot<'a> {
    place: &'a str,
    flow: Flow,
    /// The outermost types at this location, used to describe a change.
    old: &'a Type,
    new: &'a Type,
}

pub(super) struct Comparison<'a> {
    pub(super) old: &'a Contract,
    pub(super) new: &'a Contract,
    pub(super) findings: &'a mut Findings,
    /// A work queue for pairs of named types, which can be recursive.
    waiting: Vec<(Type, Type, Flow)>,
    met: BTreeSet<(Type, Type, Flow)>,
}

// === impl Comparison ===

impl<'a> Comparison<'a> {
    pub(super) fn new(old: &'a Contract, new: &'a Contract, findings: &'a mut Findings) -> Self {
        Self { old, new, findings, waiting: Vec::new(), met: BTreeSet::new() }
    }

    pub(super) fn parameters(&mut self, method: &str, old: &Record, new: &Record) {
        self.records(&|name| format!("{method}({name})"), old, new, Flow::ToService);
    }

    /// Compares the types of top-level values.
    pub(super) fn whole(&mut self, place: &str, old: &Type, new: &Type, flow: Flow) {
        let spot = Spot { place, flow, old, new };
        if is_message(old, self.old.types()) != is_message(new, self.new.types()) {
            self.changed(spot, Impact::both(Clients::GRPC));
        }
        self.types(spot, old, new, Position::Field);
    }

    /// Compares the named types encountered so far.
    pub(super) fn finish(mut self) {
        while let Some((old, new, flow)) = self.waiting.pop() {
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
            if kind(before) != kind(after) {
                self.add(
                    name,
                    &format!("changes from {} to {}", kind(before), kind(after)),
                    flow,
                    Impact::both(reshaped(before, after)),
                );
            }
            match (before, after) {
                (Shape::Record(before), Shape::Record(after)) => {
                    self.records(&|field| format!("{name}.{field}"), before, after, flow);
                }
                (Shape::Record(_), _) | (_, Shape::Record(_)) => {}
                (
                    Shape::Enum(those) | Shape::Union(_, those),
                    Shape::Enum(these) | Shape::Union(_, these),
                ) => {
                    let has_tag = |shape: &Shape| matches!(shape, Shape::Union(Tagging::Internal { .. }, _));
                    self.variants(name, those, these, flow, has_tag(before) && has_tag(after));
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
                    self.add(&place(&before.name), "is removed", flow, only_old_has(before, new, flow))
                }
                (None, Some(after)) => {
                    self.add(&place(&after.name), "is new", flow, only_old_has(after, old, flow).reversed());
                }
                (None, None) => {}
            }
        }
    }

    fn fields(&mut self, place: &str, old: &Field, new: &Field, flow: Flow) {
        self.identities(place, (&old.name, old.number), (&new.name, new.number), flow);
        self.types(Spot { place, flow, old: &old.ty, new: &new.ty }, &old.ty, &new.ty, Position::Field);
        let (was_needed, is_needed) = (is_needed(old, flow), is_needed(new, flow));
        // Adding or removing `Option` is reported as a type change.
        if was_needed != is_needed && old.ty.takes_null() == new.ty.takes_null() {
            let change = if is_needed { "is required now" } else { "may be left out now" };
            let impact = flow.judge(was_needed, is_needed, |written, read| {
                (Clients::ALL - Clients::GRPC).when(read && !written)
            });
            self.add(place, change, flow, impact);
        }
    }

    /// With an internal tag, a variant without a payload equals a variant without fields.
    fn variants(&mut self, owner: &str, old: &[Variant], new: &[Variant], flow: Flow, have_tag: bool) {
        let only_old_has = flow.judge(true, false, |written, read| Clients::ALL.when(written && !read));
        for members in pair(old, new, |variant| (&variant.name, variant.number)) {
            let Some(place) = members.1.or(members.0).map(|variant| format!("{owner}::{}", variant.name))
            else {
                continue;
            };
            let (Some(before), Some(after)) = members else {
                let (change, impact) = if members.0.is_some() {
                    ("is removed", only_old_has)
                } else {
                    ("is new", only_old_has.reversed())
                };
                self.add(&place, change, flow, impact);
                continue;
            };
            self.identities(&place, (&before.name, before.number), (&after.name, after.number), flow);
            match (&before.payload, &after.payload) {
                (None, None) => {}
                (Some(old), Some(new)) => {
                    self.types(Spot { place: &place, flow, old, new }, old, new, Position::Single)
                }
                (old, new) if have_tag => {
                    let none = Record::default();
                    let old = old.as_ref().and_then(|ty| self.old.types().record(ty)).unwrap_or(&none);
                    let new = new.as_ref().and_then(|ty| self.new.types().record(ty)).unwrap_or(&none);
                    self.records(&|field| format!("{place}.{field}"), old, new, flow);
                }
                (old, new) => {
                    let (old, new) =
                        (old.as_ref().unwrap_or(&Type::Unit), new.as_ref().unwrap_or(&Type::Unit));
                    self.changed(Spot { place: &place, flow, old, new }, Impact::both(Clients::ALL));
                }
            }
        }
    }

    /// Protobuf identifies a member by number. All other formats identify it by name.
    fn identities(&mut self, place: &str, old: (&str, u32), new: (&str, u32), flow: Flow) {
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

    fn types(&mut self, spot: Spot<'_>, old: &Type, new: &Type, position: Position) {
        let flow = spot.flow;
        match (old, new) {
            (Type::Optional(old), Type::Optional(new)) => self.types(spot, old, new, Position::Single),
            (Type::Optional(inner), plain) | (plain, Type::Optional(inner)) => {
                let was_optional = matches!(old, Type::Optional(_));
                let is_wrapped =
                    position == Position::Single || matches!(plain, Type::List(..) | Type::Map(..));
                // A client of proto3 leaves out a zero, which the service then reads as `None`.
                let loses_zero = flow == Flow::ToService && !matches!(plain, Type::Named(_) | Type::Tuple(_));
                let impact = flow.judge(was_optional, !was_optional, |writes_null, _| {
                    Clients::ALL.when(writes_null) | Clients::GRPC.when(is_wrapped || loses_zero)
                });
                self.changed(spot, impact);
                let (old, new) = if was_optional { (&**inner, plain) } else { (plain, &**inner) };
                self.types(spot, old, new, Position::Single);
            }
            (Type::List(old, before), Type::List(new, after)) => {
                self.lengths(spot, *before, *after);
                self.types(spot, old, new, Position::Single);
            }
            (Type::Tuple(old), Type::Tuple(new)) if old.len() == new.len() => {
                old.iter().zip(new).for_each(|(old, new)| self.types(spot, old, new, Position::Field));
            }
            (Type::Map(before, old), Type::Map(after, new)) => {
                self.types(spot, &before.ty(), &after.ty(), Position::Single);
                self.types(spot, old, new, Position::Single);
            }
            (Type::Named(_), Type::Named(_)) => {
                let pair = (old.clone(), new.clone(), flow);
                if self.met.insert(pair.clone()) {
                    self.waiting.push(pair);
                }
            }
            (Type::Integer(old), Type::Integer(new)) => {
                let impact = flow.judge(*old, *new, |written, read| integers(written, read, flow));
                if spot.old.to_string() == spot.new.to_string() {
                    let change = format!(
                        "changes its range from {}..={} to {}..={}",
                        old.min, old.max, new.min, new.max
                    );
                    self.add(spot.place, &change, flow, impact);
                } else {
                    self.changed(spot, impact);
                }
            }
            (Type::String(old), Type::String(new)) => {
                self.lengths(spot, old.length, new.length);
                let impact = flow.judge(&old.format, &new.format, |written, read| {
                    Clients::ALL.when(read.is_some() && read != written)
                });
                let [old, new] = [old, new].map(|text| text.format.as_deref().unwrap_or("any text"));
                self.add(spot.place, &format!("changes from {old} to {new}"), flow, impact);
            }
            (Type::Float, Type::Double) | (Type::Double, Type::Float) => {
                self.changed(spot, Impact::both(Clients::GRPC))
            }
            _ => self.changed(spot, Impact::both(Clients::ALL.when(old != new))),
        }
    }

    fn lengths(&mut self, spot: Spot<'_>, old: Length, new: Length) {
        let impact = spot.flow.judge(old, new, |written, read| {
            Clients::ALL.when(
                written.min < read.min || written.max.unwrap_or(u64::MAX) > read.max.unwrap_or(u64::MAX),
            )
        });
        self.add(spot.place, &format!("changes its length from {old} to {new}"), spot.flow, impact);
    }

    fn changed(&mut self, spot: Spot<'_>, impact: Impact) {
        self.add(spot.place, &format!("changes from {} to {}", spot.old, spot.new), spot.flow, impact);
    }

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
    /// Calls `breaks` with the writing side and the reading side, once for old and once for new callers.
    fn judge<T: Copy>(self, old: T, new: T, breaks: impl Fn(T, T) -> Clients) -> Impact {
        let impact = Impact { old_callers: breaks(old, new), new_callers: breaks(new, old) };
        if self == Self::ToService { impact } else { impact.reversed() }
    }
}

/// The impact of a field that is in the old record but not in `other`.
fn only_old_has(field: &Field, other: &Record, flow: Flow) -> Impact {
    let mut impact = flow.judge(true, false, |is_written, _| match is_written {
        true if other.closed && flow == Flow::ToService => Clients::ALL - Clients::GRPC,
        true => Clients::RUST.when(other.closed),
        false => {
            Clients::ALL.when(field.required)
                | (Clients::OUTSIDE - Clients::GRPC).when(is_needed(field, flow))
        }
    });
    // GraphQL rejects a query that names an unknown field.
    impact.old_callers = impact.old_callers | Clients::GRAPHQL.when(flow != Flow::Error);
    impact
}

fn is_needed(field: &Field, flow: Flow) -> bool {
    if flow == Flow::ToService { field.required } else { field.always_sent }
}

fn integers(written: Integer, read: Integer, flow: Flow) -> Clients {
    // GraphQL's `Int` is an `i32`. Each wider type has its own scalar.
    let scalar = |integer: Integer| {
        (integer.unrestricted().max > i32::MAX as u128).then_some((integer.bits, integer.signed))
    };
    // The gateway reads a number where it would write a string.
    let spelling_differs =
        written.is_wide() != read.is_wide() && (written.is_wide() || flow != Flow::ToService);
    Clients::ALL.when(written.min < read.min || written.max > read.max)
        | Clients::GRPC.when((written.bits == 128) != (read.bits == 128))
        | (Clients::JSON | Clients::TYPESCRIPT).when(spelling_differs)
        | Clients::GRAPHQL.when(scalar(written) != scalar(read))
}

fn kind(shape: &Shape) -> String {
    match shape {
        Shape::Record(_) => "a struct".to_owned(),
        Shape::Enum(_) => "an enum without data".to_owned(),
        Shape::Union(Tagging::External, _) => "an enum with data".to_owned(),
        Shape::Union(Tagging::Internal { tag }, _) => format!("an enum with the tag {tag:?}"),
        Shape::Union(Tagging::Untagged, _) => "an untagged enum".to_owned(),
    }
}

/// The clients that break when a type changes its shape.
fn reshaped(old: &Shape, new: &Shape) -> Clients {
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
    let (mut pairs, mut left): (Vec<_>, Vec<_>) =
        (old.iter().map(|before| (before, None)).collect(), new.iter().collect());
    for by_name in [true, false] {
        for (before, after) in pairs.iter_mut().filter(|(_, after)| after.is_none()) {
            let (name, number) = identity(*before);
            let is_same = |other: &&'m T| {
                if by_name { identity(*other).0 == name } else { identity(*other).1 == number }
            };
            *after = left.iter().position(is_same).map(|index| left.remove(index));
        }
    }
    let pairs = pairs.into_iter().map(|(before, after)| (Some(before), after));
    pairs.chain(left.into_iter().map(|after| (None, Some(after)))).collect()
}
