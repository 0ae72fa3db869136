//! What the services of replicated data need from a listener: the caller's claims, the restricted
//! methods, and values that survive decoding. Not a stable API.

use qmesh::{Context, NodeRef};

/// The response header in which a service gives its own error a more specific HTTP status than its code has.
pub const HTTP_STATUS: &str = "qmesh-http-status";
/// The metadata entry with the claims of a JWT. No listener accepts it from a client.
const CLAIMS: &str = "qmesh-claims";
/// The methods that no wildcard allows, because rules that were written for editors must not cover them.
const RESTRICTED: [(&str, &str); 3] =
    [("replica.Changes", "list"), ("replica.Documents", "delete"), ("replica.Documents", "forget")];
/// The end of the error for a restricted method.
pub const RESTRICTED_HINT: &str = "; it needs a rule that names it without `*`";
/// The metadata entry by which a listener shows that it restricts methods. No listener accepts it from a client.
/// The restricted methods of 0.1.4 check it; remove with 0.1.6.
const RESTRICTS: &str = "qmesh-restricts";
/// serde_json decodes an object with this key as the JSON text in its value.
pub const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// Whether this is one of the services.
#[must_use]
pub fn is_service(name: &str) -> bool {
    name.starts_with("replica.")
}

/// Whether an external client needs a rule that [names](qmesh::Rules::names_call) this method.
#[must_use]
pub fn is_restricted(service: &str, method: &str) -> bool {
    // The owners are for nodes. A direct call would bypass the rules for the services in front of them.
    RESTRICTED.contains(&(service, method)) || (is_service(service) && service.ends_with("Owner"))
}

/// Adds a caller's claims to a call of one of the services, and the entry that 0.1.4 checks. Claims that do not
/// fit become an empty entry.
pub fn add_claims(node: &NodeRef, service: &str, claims: Option<&str>, metadata: &mut Vec<(String, String)>) {
    if RESTRICTED.iter().any(|(restricted, _)| *restricted == service) {
        metadata.push((RESTRICTS.to_owned(), String::new()));
    }
    let Some(claims) = claims.filter(|_| is_service(service)) else { return };
    let used: usize = metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    let fits = used + CLAIMS.len() + claims.len() <= node.limits().metadata_bytes_max;
    metadata.push((CLAIMS.to_owned(), if fits { claims } else { "" }.to_owned()));
}

/// Returns the entry of [`add_claims`]. A caller with a certificate has none, because it can write its own
/// metadata.
#[must_use]
pub fn claims(cx: &Context) -> Option<&str> {
    cx.metadata().get(CLAIMS).filter(|_| cx.original_caller().is_external())
}

/// Checks that decoding valid JSON as a `serde_json::Value` keeps its meaning.
///
/// # Errors
/// An integer would lose digits, or an object has the reserved key.
pub fn check_exact(mut json: &[u8]) -> Result<(), String> {
    while let [first, rest @ ..] = json {
        let mut is_escaped = false;
        let is_closing = |byte: &u8| {
            let was_escaped = is_escaped;
            is_escaped = !was_escaped && *byte == b'\\';
            !was_escaped && *byte == b'"'
        };
        let length = match first {
            b'"' => rest.iter().position(is_closing).map_or(rest.len(), |at| at + 1),
            b'-' | b'0'..=b'9' => rest.iter().take_while(|byte| b"0123456789+-.eE".contains(byte)).count(),
            _ => 0,
        };
        let token;
        (token, json) = json.split_at(1 + length);
        let is_key = *first == b'"' && json.trim_ascii_start().starts_with(b":");
        if is_key && serde_json::from_slice::<String>(token).is_ok_and(|key| key == RESERVED_KEY) {
            return Err(format!("the key {RESERVED_KEY} is reserved; rename it"));
        }
        if *first != b'"'
            && length > 0
            && let Ok(number) = str::from_utf8(token)
            && loses_digits(number)
        {
            return Err(format!("the integer {number:.50} does not fit into 64 bits; send it as a string"));
        }
    }
    Ok(())
}

/// JavaScript writes floats below 1e21 as integers, and those read back the same.
fn loses_digits(number: &str) -> bool {
    !number.contains(['.', 'e', 'E'])
        && number.parse::<i64>().is_err()
        && number.parse::<u64>().is_err()
        && number.parse::<f64>().is_ok_and(|float| float.to_string() != number)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_values_that_would_change_are_refused() {
        for same in ["18446744073709551615", "100000000000000000000", "0.18446744073709551616", "1e30"] {
            assert_eq!(check_exact(same.as_bytes()), Ok(()));
        }
        for changed in [
            "18446744073709551616",
            "-9223372036854775809",
            r#"{"\u0024serde_json::private::RawValue" :"1"}"#,
        ] {
            assert!(check_exact(changed.as_bytes()).is_err(), "{changed}");
        }
    }

    #[test]
    fn no_string_hides_or_causes_a_refusal() {
        qmesh_test_support::seeded::run(&r#"([\\":é-]|18446744073709551616){0,12}"#, |text| {
            drop(check_exact(text.as_bytes()));
            let harmless = json!({ &text: [text, RESERVED_KEY] }).to_string();
            assert_eq!(check_exact(harmless.as_bytes()), Ok(()));
            assert!(check_exact(format!("[{harmless},18446744073709551616]").as_bytes()).is_err());
        });
    }
}
