//! Deserializes the program's own settings from a table of the settings file, with overrides from the
//! environment.

mod place;
mod unreadable;
mod value;

use std::path::Path;

use serde::de::DeserializeOwned;

use self::{
    place::KeyValue,
    unreadable::{DeserializeError, ErrorKind},
};
use super::{
    file::SettingsFile,
    setting::{Origin, variable},
};
use crate::run::{
    parse::names::{self, Match},
    problem::ProgramError,
};

/// Reads the settings in a table.
///
/// # Errors
/// Fails if a value is missing or invalid, or if the table has an unknown key.
pub(super) fn read<T: DeserializeOwned>(file: Option<&SettingsFile>, table: &str) -> Result<T, ProgramError> {
    let entry = file.and_then(|file| {
        let known = file.tables.keys().map(String::as_str);
        match names::find(table, known) {
            Match::Same(name) => file.tables.get(name),
            Match::Close(name) => {
                let file = file.path.display();
                tracing::warn!(target: "qmesh::run", "{file} has no table [{table}]; did you mean [{name}]?");
                None
            }
            Match::None => None,
        }
    });
    let path = file.map(|file| file.path.as_path());
    T::deserialize(KeyValue::table(table, path, entry)).map_err(|error| explain(error, table, path))
}

/// Converts a deserialization error to a message that names the key and its location.
fn explain(
    DeserializeError { what, at }: DeserializeError,
    table: &str,
    path: Option<&Path>,
) -> ProgramError {
    let (key, origin) = at.map_or_else(|| (table.to_owned(), Origin::Default), |at| (at.key, at.origin));
    match what {
        ErrorKind::Missing(field) => {
            let full_key = format!("{key}.{field}");
            let file = path.unwrap_or_else(|| Path::new("qmesh.toml")).display();
            ProgramError::usage(format!("the setting {full_key} is missing")).hint(format!(
                "write it below [{key}] in {file}: {field} = …\nor set {}",
                variable(&full_key)
            ))
        }
        ErrorKind::Wrong(why) if origin == Origin::Default => ProgramError::usage(format!("{key}: {why}")),
        ErrorKind::Wrong(why) => ProgramError::usage(format!("{origin}: {key}: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Shop {
        http: SocketAddr,
        #[serde(default)]
        tidy_every: Duration,
        #[serde(default)]
        sizes: Vec<u16>,
        #[serde(default)]
        mode: Mode,
        note: Option<String>,
        #[serde(default)]
        store: Store,
        #[serde(default)]
        prices: BTreeMap<String, f64>,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Mode {
        #[default]
        Quick,
        Careful,
        Until(String),
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    struct Store {
        path: PathBuf,
        sync: Option<bool>,
    }

    fn shop(text: &str) -> Result<Shop, String> {
        let file = SettingsFile::parse(Path::new("qmesh.toml"), text).unwrap();
        read(Some(&file), "shop").map_err(|error| error.to_string())
    }

    #[test]
    fn a_table_deserializes_into_the_programs_type() {
        let text = r#"
            [shop]
            http = "127.0.0.1:8080"
            tidy-every = "1m30s"
            sizes = "36, 38"
            mode = { until = "noon" }
            note = 5
            store = { path = "shop.db", sync = true }
            prices = { tea = 2, "green tea" = 2.5 }
        "#;
        let expected = Shop {
            http: ([127, 0, 0, 1], 8080).into(),
            tidy_every: Duration::from_secs(90),
            sizes: vec![36, 38],
            mode: Mode::Until("noon".to_owned()),
            note: Some("5".to_owned()),
            store: Store { path: "shop.db".into(), sync: Some(true) },
            prices: BTreeMap::from([("tea".to_owned(), 2.0), ("green tea".to_owned(), 2.5)]),
        };
        assert_eq!(shop(text), Ok(expected));
    }

    #[test]
    fn errors_report_their_location() {
        let http = "[shop]\nhttp = \"127.0.0.1:1\"\n";
        for (text, expected) in [
            (http.replace(":1", ""), "qmesh.toml, line 2: shop.http: invalid socket address"),
            (http.replace("http", "htpt"), "line 2: shop: there is no setting `htpt`; did you mean http?"),
            (format!("{http}sizes = [1, 70000]"), "line 3: shop.sizes: invalid value: integer `70000`"),
            (format!("{http}tidy_every = \"soon\""), "line 3: shop.tidy_every: write a number and a unit"),
            (format!("{http}mode = \"quik\""), "line 3: shop.mode: unknown variant `quik`"),
            (format!("{http}[shop.store]\nsync = true"), "the setting shop.store.path is missing"),
            ("[shop]".to_owned(), "or set QMESH_SHOP_HTTP"),
            (String::new(), "write it below [shop] in qmesh.toml: http = …"),
        ] {
            let error = shop(&text).unwrap_err();
            assert!(error.contains(expected), "{text}\n{error}");
        }
    }
}
