//! The Go names of a contract's fields.

use std::collections::BTreeSet;

use heck::ToSnakeCase as _;
use qmesh_schema::types::{Record, Variant};

/// The first field of an enum's struct, which holds the variant name.
pub(super) const VARIANT: &str = "Variant";
/// The fields of the struct of an `Option`.
pub(super) const OPTION_FIELDS: [&str; 2] = ["Valid", "Value"];

/// The words that Go's style writes in capitals.
const INITIALISMS: [&str; 36] = [
    "acl", "api", "ascii", "cpu", "css", "db", "dns", "eof", "guid", "html", "http", "https", "id", "ip",
    "json", "ok", "qps", "ram", "rpc", "sla", "smtp", "sql", "ssh", "tcp", "tls", "ttl", "udp", "ui", "uid",
    "uri", "url", "utf8", "uuid", "vm", "xml", "xss",
];

/// The name of a field in Go. It starts with a capital letter, so that Go exports the field.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GoName {
    /// The idiomatic Go spelling: `UserID`.
    pub(super) styled: String,
    /// The spelling in generated code, if different: `UserId`.
    pub(super) plain: Option<String>,
}

/// Normalizes a name, so that its spellings compare equal.
pub(super) fn key(name: &str) -> String {
    name.chars().filter(|letter| *letter != '_').flat_map(char::to_lowercase).collect()
}

/// A name for each field.
pub(super) fn of_fields(record: &Record) -> Vec<GoName> {
    distinct(record.fields.iter().map(|field| field.name.as_str()), BTreeSet::new())
}

/// A name for the payload of each variant.
pub(super) fn of_variants(variants: &[Variant]) -> Vec<GoName> {
    distinct(variants.iter().map(|variant| variant.name.as_str()), [key(VARIANT)].into())
}

/// Converts names to exported Go names. Appends a number to any name whose key is already taken.
fn distinct<'a>(names: impl Iterator<Item = &'a str>, mut taken: BTreeSet<String>) -> Vec<GoName> {
    let exported = |(index, name): (usize, &str)| {
        let (mut styled, mut plain) = (String::new(), String::new());
        for word in name.to_snake_case().split('_') {
            let mut letters = word.chars();
            let capitalized: String =
                letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();
            styled += &as_initialism(word).unwrap_or_else(|| capitalized.clone());
            plain += &capitalized;
        }
        let prefix = if plain.starts_with(char::is_uppercase) { "" } else { "X" };
        let mut suffix = String::new();
        while !taken.insert(key(&format!("{prefix}{plain}{suffix}"))) {
            suffix += &(index + 1).to_string();
        }
        let with_affixes = |name: &str| format!("{prefix}{name}{suffix}");
        GoName { styled: with_affixes(&styled), plain: (plain != styled).then(|| with_affixes(&plain)) }
    };
    names.enumerate().map(exported).collect()
}

/// `ID` for `id`, and `IDs` for `ids`.
fn as_initialism(word: &str) -> Option<String> {
    if INITIALISMS.contains(&word) {
        return Some(word.to_uppercase());
    }
    word.strip_suffix('s')
        .filter(|singular| INITIALISMS.contains(singular))
        .map(|singular| singular.to_uppercase() + "s")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_exported_and_distinct() {
        let names = ["user_name", "userId", "ids", "https_url", "2fa", "", "größe", "a-b", "ab", "variant"];
        let found = distinct(names.into_iter(), [key(VARIANT)].into());
        let found: Vec<_> = found.iter().map(|name| (name.styled.as_str(), name.plain.as_deref())).collect();
        let expected = [
            ("UserName", None),
            ("UserID", Some("UserId")),
            ("IDs", Some("Ids")),
            ("HTTPSURL", Some("HttpsUrl")),
            ("X2fa", None),
            ("X", None),
            ("Größe", None),
            ("AB", None),
            ("Ab9", None),
            ("Variant10", None),
        ];
        assert_eq!(found, expected);
    }
}
