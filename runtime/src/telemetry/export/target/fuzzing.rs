//! The fuzz target of the `OTEL_*` variables. It leaves out the TLS settings, because they name files to read.

use hyper::{Uri, header::HeaderValue};

use super::{Endpoint, headers, is_compressed, is_enabled, is_insecure, protocol, timeout};
use crate::telemetry::{
    export::{signal::Signal, variables::Variables},
    otel_variables,
};

/// Reads lines of `NAME=VALUE`.
pub(crate) fn variables(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let given = text.lines().filter_map(|line| line.split_once('='));
    let given = otel_variables(given.map(|(name, value)| (name.into(), value.into())));
    let mut variables = Variables::new(given, false);
    for signal in [Signal::Traces, Signal::Metrics, Signal::Logs] {
        read_target(&mut variables, signal);
    }
    variables.check_propagators();
    variables.sampling();
    variables.span_limits();
    variables.temporality();
    let batches = variables.batches("BSP", 1);
    assert!(batches.queue > 0 && batches.batch > 0 && !batches.delay.is_zero(), "{batches:?}");
    assert!(!variables.interval().is_zero());
    variables.pairs("OTEL_RESOURCE_ATTRIBUTES", &mut |key, _value| {
        assert!(!key.is_empty());
        true
    });
    variables.ignore_unread();
}

fn read_target(variables: &mut Variables, signal: Signal) {
    is_enabled(variables, signal, true);
    is_compressed(variables, signal);
    assert!(!timeout(variables, signal).is_zero());
    let protocol = protocol(variables, signal);
    let is_insecure = is_insecure(variables, signal);
    for (name, url) in variables.option(signal, "ENDPOINT") {
        let appended = (name != signal.option_variable("ENDPOINT")).then_some(signal);
        let Some(endpoint) = Endpoint::parse(&url, protocol, is_insecure, appended) else { continue };
        assert!(headers(variables, signal, &endpoint).values().all(HeaderValue::is_sensitive));
        if !url.starts_with("unix://") {
            assert!(!endpoint.origin.contains(['@', '?']), "{url} shows its credentials");
            assert!(endpoint.path.parse::<Uri>().is_ok(), "no request can be sent to {url}");
        }
    }
}
