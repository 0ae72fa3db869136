//! The headers with which external clients set the options of a call, in every protocol that has headers.

use std::{num::NonZero, time::Duration};

use qmesh::{Metadata, NodeRef, policy::VERSION_KEY, raw::RawRequest};

/// The header with a call's timeout.
pub const TIMEOUT: &str = "qmesh-timeout-ms";
/// The same in gRPC.
pub const GRPC_TIMEOUT: &str = "grpc-timeout";
/// The message for an invalid timeout.
pub const TIMEOUT_USAGE: &str = "`qmesh-timeout-ms` takes a whole number of milliseconds, from 1";
/// The header with a caller's credentials for an imported gRPC server. The gateway forwards it unread.
pub const SERVER_AUTHORIZATION: &str = "qmesh-server-authorization";
const KEY: &str = "qmesh-key";

/// Applies a lowercase header to a request. `value` joins repeated values with commas, and returns `None` if they
/// are not UTF-8.
///
/// # Errors
/// The value of an option is invalid. Other headers that are not UTF-8 are left out.
pub fn apply(request: &mut RawRequest, name: &str, value: impl Fn() -> Option<String>) -> Result<(), String> {
    let required = || value().ok_or_else(|| format!("the header `{name}` is not UTF-8"));
    match name {
        "traceparent" => request.traceparent = value(),
        "tracestate" => request.tracestate = value(),
        TIMEOUT => request.timeout = Some(value().as_deref().and_then(parse_timeout).ok_or(TIMEOUT_USAGE)?),
        KEY => request.key = Some(required()?),
        VERSION_KEY => request.metadata.push((name.to_owned(), required()?)),
        // The IETF draft quotes the key, and most clients do not.
        Metadata::IDEMPOTENCY_KEY => {
            request.metadata.push((name.to_owned(), required()?.trim_matches('"').to_owned()))
        }
        _ if is_metadata(name) => request.metadata.extend(value().map(|value| (name.to_owned(), value))),
        _ => {}
    }
    Ok(())
}

/// Parses the value of [`TIMEOUT`].
#[must_use]
pub fn parse_timeout(text: &str) -> Option<Duration> {
    let milliseconds: NonZero<u64> = text.parse().ok()?;
    Some(Duration::from_millis(milliseconds.get()))
}

/// Leaves out the headers that a call cannot carry, since proxies add their own.
///
/// # Errors
/// An option would be left out.
pub fn trim(node: &NodeRef, metadata: &mut Vec<(String, String)>) -> Result<(), &'static str> {
    for header in node.trim_metadata(metadata) {
        match header.as_str() {
            Metadata::IDEMPOTENCY_KEY => {
                return Err(
                    "the header Idempotency-Key does not fit into the call's metadata; use a shorter key",
                );
            }
            VERSION_KEY => {
                return Err(
                    "the header qmesh-version does not fit into the call's metadata; send fewer headers",
                );
            }
            _ => tracing::debug!(target: "qmesh::gateway", header, "a header does not fit into the metadata"),
        }
    }
    Ok(())
}

/// Whether a lowercase header is forwarded between caller and service. Other headers contain secrets, or
/// belong to HTTP, the browser or a gateway protocol.
#[must_use]
pub fn is_metadata(name: &str) -> bool {
    let first_word = name.split_once('-').map_or(name, |(first, _)| first);
    let has_reserved_prefix =
        matches!(first_word, "accept" | "connect" | "content" | "grpc" | "proxy" | "qmesh" | "sec")
            && !matches!(name, SERVER_AUTHORIZATION | VERSION_KEY);
    let is_http_header = matches!(
        name,
        "alt-svc"
            | "authorization"
            | "cache-control"
            | "connection"
            | "cookie"
            | "date"
            | "expect"
            | "host"
            | "http2-settings"
            | "keep-alive"
            | "origin"
            | "pragma"
            | "priority"
            | "referer"
            | "set-cookie"
            | "strict-transport-security"
            | "te"
            | "traceparent"
            | "tracestate"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
            | "user-agent"
            | "vary"
            | "x-grpc-web"
            | "x-user-agent"
    );
    // nginx interprets `x-accel-…` response headers as commands.
    !has_reserved_prefix
        && !is_http_header
        && !name.starts_with("access-control-")
        && !name.starts_with("x-accel-")
}

/// Parses `grpc-timeout`: up to eight digits, and a unit.
#[must_use]
pub fn parse_grpc_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let number = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_hours(number),
        b'M' => Duration::from_mins(number),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        let valid =
            [("2H", 7_200_000), ("2M", 120_000), ("2S", 2000), ("2m", 2), ("2000u", 2), ("02000000n", 2)];
        for (text, millis) in valid {
            assert_eq!(parse_grpc_timeout(text.as_bytes()), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "S", "2", "2s", "-2S", "2 S", "123456789n"] {
            assert_eq!(parse_grpc_timeout(text.as_bytes()), None, "{text}");
        }
    }
}
