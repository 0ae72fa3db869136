//! Resolves names that the user typed against known names, and validates new names.

use std::collections::BTreeSet;

use qmesh::__cli::parse::names::to_node_name;
pub(crate) use qmesh::__cli::parse::names::{Match, Name, did_you_mean, find, join};
use qmesh_terminal::{
    exit::Problem,
    output::{OutputFormat, notice},
};

/// Resolves `typed` to a known name. `kind` is the noun for the error message, such as `node`.
///
/// # Errors
/// No name matches. The error lists the known names.
pub(crate) fn resolve(kind: &str, typed: &str, known: &BTreeSet<String>) -> Result<String, Problem> {
    let matched = find(typed, known.iter().map(String::as_str));
    if let Match::Same(name) = matched {
        return Ok(name.to_owned());
    }
    let what = format!("there is no {kind} `{typed}`{}", did_you_mean(matched));
    Err(Problem::usage(what).hint(format!("known {kind}s: {}", join(known.iter().map(String::as_str)))))
}

/// Parses the name for a certificate. Only case and surrounding spaces are corrected, since a certificate
/// must name exactly what the user meant.
///
/// # Errors
/// The text is not a name. The error says which name to type.
pub(crate) fn parse_exact(typed: &str) -> Result<Name, String> {
    if let Some((role, name)) = typed.trim().split_once('/') {
        let name = to_node_name(name).unwrap_or_else(|_none| "ops".to_owned());
        let (flag, role) = if role == "node" { ("", "node") } else { (" --client", "client") };
        return Err(format!(
            "write the name alone; `qmesh ca issue {name}{flag}` issues a certificate for {role}/{name}"
        ));
    }
    let name = Name::parse(typed)?;
    if name.as_str() != typed.trim().to_ascii_lowercase() {
        return Err(format!("a name has 1 to 63 of a-z, 0-9, `-`, `_` and `.`: type {}", name.as_str()));
    }
    Ok(name)
}

/// Returns the name as a string. Prints a notice if it had to be corrected from what the user typed.
pub(crate) fn get_with_notice(name: &Name, output: OutputFormat) -> String {
    if let Some(changed) = name.notice() {
        notice(&changed, output);
    }
    name.as_str().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_name_is_used_as_typed_or_rejected() {
        let named = |typed| parse_exact(typed).map(|name| name.as_str().to_owned());
        assert_eq!(named(" Ops-1.local "), Ok("ops-1.local".to_owned()));
        for (typed, expected) in [
            ("client/ops", "`qmesh ca issue ops --client` issues a certificate for client/ops"),
            ("node/web", "`qmesh ca issue web` issues a certificate for node/web"),
            ("Jörg", "type j-rg"),
            ("my node", "type my-node"),
            ("_x", "type x"),
        ] {
            let error = named(typed).unwrap_err();
            assert!(error.contains(expected), "{typed}: {error}");
        }
        assert!(Name::parse("client/ops").unwrap_err().ends_with("for example ops"));
    }

    #[test]
    fn an_unknown_name_is_rejected_with_the_known_names() {
        let known = BTreeSet::from(["alpha".to_owned(), "beta".to_owned()]);
        assert_eq!(resolve("node", "BETA", &known).unwrap(), "beta");
        let error = resolve("node", "alhpa", &known).unwrap_err();
        assert_eq!(error.to_string(), "there is no node `alhpa`; did you mean alpha?");
    }
}
