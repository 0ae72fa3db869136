//! Parses the names of built-in ("stock") services.

use qmesh_services::Stock;

use crate::parse::names::{self, Match};

/// Resolves the name of a built-in service.
///
/// # Errors
/// No service matches. The error lists all built-in services.
pub(crate) fn parse(typed: &str) -> Result<Stock, String> {
    let matched = names::find(typed, Stock::ALL.map(Stock::name));
    match matched {
        Match::Same(name) => name.parse().map_err(|error: qmesh_services::UnknownService| error.to_string()),
        Match::Close(_) | Match::None => {
            let known = names::join(Stock::ALL.map(Stock::name));
            Err(format!(
                "there is no built-in service `{typed}`; the built-in services are {known}{}",
                names::did_you_mean(matched)
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letter_case_does_not_matter_and_a_similar_name_is_suggested() {
        assert_eq!(parse("ECHO.echo"), Ok(Stock::Echo));
        let wrong = "there is no built-in service `ecoh.Echo`; the built-in services are clock.Clock, echo.Echo; did you mean echo.Echo?";
        assert_eq!(parse("ecoh.Echo").unwrap_err(), wrong);
    }
}
