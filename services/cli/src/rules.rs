//! Evaluates the authorization rules of `--authorize` without starting a node.

use std::process::ExitCode;

use qmesh::{Rules, identity::Role, server::Decision};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, notice},
};
use serde_json::json;

use crate::parse::{method::Method, stock};

/// The end of `qmesh serve --help`.
pub(crate) const HELP: &str = r#"An example for --authorize. A call is allowed if an [[allow]] rule matches it and no [[deny]] rule does:

  [[allow]]
  callers = ["node/billing-*", "client/ops"]
  calls = ["echo.Echo/*"]

  [[deny]]
  callers = ["node/billing-7"]
  calls = ["echo.Echo/fail"]

A caller is node/NAME, client/NAME, id/ID or *, according to its certificate. The CLI on this host is client/cli. `*` matches any characters. The file is read when the node starts, and again on SIGHUP. `--check` tries the rules without starting a node; it matches only names, and ignores rules for id/ID.

  qmesh serve echo.Echo --authorize FILE --check client/ops echo.Echo/fail"#;

/// Prints whether a caller may make a call, and which rule decides. The exit code is 1 if it may
/// not.
///
/// # Errors
/// The caller or the call is not written correctly.
pub(crate) fn check(
    rules: &Rules,
    caller: &str,
    call: &str,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    // Names are always lower case.
    let caller = caller.to_lowercase();
    let (role, name) = match caller.split_once('/') {
        Some(("node", name)) => (Role::Node, name),
        Some(("client", name)) => (Role::Client, name),
        _ => {
            let what = format!("`{caller}` is not a caller: write node/NAME or client/NAME");
            return Err(Problem::usage(what).into());
        }
    };
    let mut method: Method =
        call.parse().map_err(|how| Problem::usage(format!("`{call}` is not a method: {how}")))?;
    // Resolve the name among the built-in services, since `qmesh serve` serves no others.
    stock::parse(&method.service).map_err(Problem::usage)?.name().clone_into(&mut method.service);
    // `name_ids` returns whether any rule matches callers by id.
    if rules.name_ids() {
        notice("--check ignores the rules for id/ID in this file, since it matches only names", output);
    }
    let verdict = rules.explain_call(role, name, &method.service, &method.name);
    let is_allowed = verdict.decision() == Decision::Allow;
    // Rules are numbered from 1 in the output.
    let (allowed, denied) = (verdict.allowed_by.map(|at| at + 1), verdict.denied_by.map(|at| at + 1));
    if output == OutputFormat::Json {
        output::json(&json!({
            "caller": caller, "call": method.to_string(), "may": is_allowed,
            "allowed_by": allowed, "denied_by": denied
        }))?;
    } else {
        let reason = match (allowed, denied) {
            (_, Some(number)) => format!("[[deny]] number {number} denies it"),
            (Some(number), None) => format!("[[allow]] number {number} allows it"),
            (None, None) => "no [[allow]] allows it".to_owned(),
        };
        output::line(format!(
            "{caller} may{} call {method}: {reason}",
            if is_allowed { "" } else { " not" }
        ))?;
    }
    Ok(if is_allowed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
