//! The table of methods of a service without a Rust contract.
//!
//! Handlers, layers and telemetry refer to methods by `'static` references, so a table is never freed. Equal
//! descriptions share one table, and the total size of all tables is limited.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use super::RawServerError;
use crate::{
    call::{Method, Parameter, submethod::is_submethod},
    description::MethodDescription,
    service::incoming::negotiate::METHODS_MAX,
};

/// Maximum total size in bytes of the signatures of all distinct raw services that a process has served.
/// Beyond it, `RawServer::new` fails.
const TABLES_BYTES_MAX: usize = 4 << 20;
/// Maximum submethods of a service.
const SUBMETHODS_MAX: usize = 8192;

/// The tables that this process has created, by their signatures and flags. Tables are immutable, so sharing
/// them does not let nodes affect each other.
static TABLES: Mutex<BTreeMap<String, &'static [Method]>> = Mutex::new(BTreeMap::new());

/// The parts of a signature.
struct Signature<'a> {
    name: &'a str,
    /// The name and type of each parameter.
    parameters: Vec<(&'a str, &'a str)>,
    output: &'a str,
}

/// Returns the table for these methods, and creates it if necessary.
pub(super) fn of(
    methods: &[MethodDescription],
    has_state: bool,
) -> Result<&'static [Method], RawServerError> {
    check(methods)?;
    let line = |method: &MethodDescription| {
        let flags =
            (method.idempotent, method.upload.is_some(), method.download, has_state && method.exclusive);
        format!("{:?}\n", (&method.signature, flags))
    };
    let key: String = methods.iter().map(line).collect();
    let mut tables = TABLES.lock();
    if let Some(known) = tables.get(&key) {
        return Ok(known);
    }
    if tables.keys().map(String::len).sum::<usize>() + key.len() > TABLES_BYTES_MAX {
        return Err(RawServerError::TooManyDescriptions);
    }
    let table: &'static [Method] =
        methods.iter().map(|it| leak_method(it, has_state)).collect::<Vec<_>>().leak();
    tables.insert(key, table);
    Ok(table)
}

fn check(methods: &[MethodDescription]) -> Result<(), RawServerError> {
    let submethods = methods.iter().filter(|method| is_submethod(&method.name)).count();
    if methods.len() - submethods > METHODS_MAX {
        return Err(RawServerError::TooManyMethods(methods.len() - submethods));
    }
    if submethods > SUBMETHODS_MAX {
        return Err(RawServerError::TooManySubmethods(submethods));
    }
    let mut names = BTreeSet::new();
    for method in methods {
        let name_matches =
            parse(&method.signature, method.one_way).is_some_and(|parsed| parsed.name == method.name);
        if !name_matches || (method.one_way && (method.upload.is_some() || method.download)) {
            return Err(RawServerError::Signature(method.name.clone()));
        }
        if !names.insert(&method.name) {
            return Err(RawServerError::SameName(method.name.clone()));
        }
    }
    Ok(())
}

/// Builds a method whose data lives for the rest of the process.
fn leak_method(method: &MethodDescription, has_state: bool) -> Method {
    let signature = parse(method.signature.clone().leak(), method.one_way);
    let Signature { name, parameters, output } = signature.expect("the signature was checked");
    Method {
        name,
        parameters: parameters
            .into_iter()
            .map(|(name, ty)| Parameter { name, ty })
            .collect::<Vec<_>>()
            .leak(),
        output,
        idempotent: method.idempotent,
        one_way: method.one_way,
        upload: method.upload.is_some(),
        download: method.download,
        exclusive: has_state && method.exclusive,
    }
}

/// Whether a signature has placeholders for its types. Programs in other languages use them.
#[cfg(feature = "run")]
#[must_use]
pub fn has_placeholder_types(signature: &str, is_one_way: bool) -> bool {
    use crate::service::contract::untyped::is_placeholder;

    parse(signature, is_one_way).is_some_and(|Signature { parameters, output, .. }| {
        is_placeholder(output) || parameters.iter().any(|(_, ty)| is_placeholder(ty))
    })
}

/// Parses the `Display` output of a [`Method`].
fn parse(signature: &str, is_one_way: bool) -> Option<Signature<'_>> {
    let (name, rest) = signature.split_once('(').filter(|(name, _)| !name.is_empty())?;
    let (list, output) =
        if is_one_way { (rest.strip_suffix(") one-way")?, "()") } else { rest.split_once(") -> ")? };
    let parameters =
        list.split(", ").filter(|_| !list.is_empty()).map(|parameter| parameter.split_once(": "));
    Some(Signature { name, parameters: parameters.collect::<Option<_>>()?, output })
}
