//! Derives valid GraphQL names from arbitrary strings.

use std::collections::BTreeSet;

use heck::{ToLowerCamelCase, ToShoutySnakeCase};
use xxhash_rust::xxh3::xxh3_64;

/// The names that are taken in one scope.
#[derive(Default)]
pub(super) struct Scope(BTreeSet<String>);

impl Scope {
    /// Reserves the wanted name, or the first free name among `wanted2`, `wanted3` and so on.
    pub(super) fn take(&mut self, wanted: &str) -> String {
        let (mut name, mut number) = (wanted.to_owned(), 1);
        while !self.0.insert(name.clone()) {
            number += 1;
            name = format!("{wanted}{number}");
        }
        name
    }
}

/// The field name prefix of each service: `shopCart` for `shop.Cart`.
///
/// If two services would have the same prefix, both get a suffix that depends on their own name
/// alone. Neither keeps the short prefix, so a query for one can never reach the other.
pub(super) fn prefixes(services: &[&str]) -> Vec<String> {
    let short: Vec<_> = services.iter().map(|service| field(service)).collect();
    let mut scope = Scope::default();
    let prefix = |(service, short_prefix): (&&str, &String)| {
        if short.iter().filter(|other| *other == short_prefix).count() == 1 {
            return short_prefix.clone();
        }
        scope.take(&format!("{short_prefix}_{:08x}", xxh3_64(service.as_bytes()) >> 32))
    };
    services.iter().zip(&short).map(prefix).collect()
}

/// `itemId` for `item_id`.
pub(super) fn field(name: &str) -> String {
    valid(ascii(name).to_lower_camel_case(), "unnamed")
}

/// `IN_STOCK` for `InStock`.
pub(super) fn enum_value(name: &str) -> String {
    valid(ascii(name).to_shouty_snake_case(), "UNNAMED")
}

/// `ShopCart_Item` for the prefix `shopCart` and the name `Item`.
pub(super) fn of_type(prefix: &str, name: &str) -> String {
    let (first, rest) = prefix.split_at(1);
    format!("{}{rest}_{name}", first.to_ascii_uppercase())
}

fn ascii(name: &str) -> String {
    name.replace(|character: char| !character.is_ascii_alphanumeric(), "_")
}

fn valid(name: String, fallback: &str) -> String {
    match name.chars().next() {
        None => fallback.to_owned(),
        Some('0'..='9') => format!("_{name}"),
        Some(_) => name,
    }
}
