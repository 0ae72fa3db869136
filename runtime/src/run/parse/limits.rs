//! The values of `--limit`.

use super::addresses::{List, parse_list};
use crate::limit::{Limit, VALUE_MAX};

/// Parses `NAME=N`, or several of them separated by commas.
///
/// # Errors
/// Returns a message that shows the syntax, or lists the names.
pub fn parse(text: &str) -> Result<List<(Limit, usize)>, String> {
    parse_list(text, |setting| {
        let Some((name, value)) = setting.split_once('=') else {
            return Err("write NAME=N, such as gateway.connections=50000".to_owned());
        };
        let name = name.trim().replace('-', "_");
        let Some(limit) = Limit::ALL.iter().find(|limit| limit.name() == name) else {
            let names: Vec<_> = Limit::ALL.iter().map(|limit| limit.name()).collect();
            return Err(format!("`{name}` is not a limit; the limits are {}", names.join(", ")));
        };
        match value.trim().parse() {
            Ok(max @ 1..=VALUE_MAX) => Ok((*limit, max)),
            _ => Err(format!("{limit} takes a number from 1 to {VALUE_MAX}")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_accepted_and_each_mistake_is_explained() {
        for limit in Limit::ALL {
            let parsed = parse(&format!("{limit}=7, nats.calls = 1")).unwrap();
            assert!(parsed.into_iter().eq(&[(*limit, 7), (Limit::NatsCalls, 1)]));
        }
        for (text, hint) in [
            ("7", "write NAME=N"),
            ("connections=7", "the limits are gateway.connections,"),
            ("nats.calls=0", "from 1 to"),
            ("nats.calls=10000001", "from 1 to"),
            ("nats.calls=many", "from 1 to"),
        ] {
            assert!(parse(text).unwrap_err().contains(hint), "{text}");
        }
    }
}
