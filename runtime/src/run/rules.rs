//! Loads the authorization rules of `--authorize`, and replaces them while the node runs.

use std::path::Path;

use crate::{
    files,
    handle::Node,
    run::problem::ProgramError,
    service::access::authorize::{RuleSource, Rules},
};

const EXAMPLE: &str = "`qmesh serve --help` shows an example";

/// Reads the authorization rules from a file.
///
/// # Errors
/// Fails if the file is unreadable or invalid. The error gives the location and a fix.
pub fn read(path: &Path) -> Result<Rules, ProgramError> {
    let text = files::read_text(path, files::BYTES_MAX).map_err(|error| {
        ProgramError::usage(format!("cannot read the rules in {}: {error}", path.display())).hint(EXAMPLE)
    })?;
    let rules: Rules = toml::from_str(&text).map_err(|error| {
        ProgramError::usage(format!("the rules in {} are wrong: {error}", path.display())).hint(EXAMPLE)
    })?;
    if rules.allows_nothing() {
        let what = format!("the rules in {} allow no call at all", path.display());
        return Err(ProgramError::usage(what).hint(format!("add an [[allow]]; {EXAMPLE}")));
    }
    Ok(rules)
}

/// Replaces the configured rules of a running node, including for open channels. Without rules, every call
/// that the program itself permits is allowed. Returns whether the rules changed.
pub(super) fn replace(node: &Node, rules: Option<Rules>) -> bool {
    let (node, rules) = (node.inner(), rules.as_slice());
    let differ = node.rules().list_of(RuleSource::Settings) != rules;
    if differ {
        node.replace_rules(RuleSource::Settings, rules);
    }
    differ
}
