//! The values of flags, JSON input and method signatures, as `qmesh` reads them. The program has no library, so
//! this target includes its source files.

#![no_main]
#![expect(dead_code, reason = "the included files also format what they parse")]

#[path = "../../services/cli/src/parse/env_file.rs"]
mod env_file;
#[path = "../../services/cli/src/parse/json.rs"]
mod json;
#[path = "../../services/cli/src/parse/method.rs"]
mod method;
#[path = "../../services/cli/src/parse/moments.rs"]
mod moments;
#[path = "../../services/cli/src/parse/plain.rs"]
mod plain;
#[path = "../../services/cli/src/parse/procfile.rs"]
mod procfile;
#[path = "../../services/cli/src/commands/call/signature.rs"]
mod signature;
#[path = "../../services/cli/src/parse/trace_id.rs"]
mod trace_id;

use qmesh::__cli::parse::{self, addresses, durations, encoding, names};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for value in json::Values::new(bytes).flatten() {
        serde_json::from_str::<serde::de::IgnoredAny>(&value).expect("each piece is one JSON value");
    }
    let Ok(text) = &encoding::read(bytes) else { return };
    drop((addresses::parse_nodes(text), addresses::parse_dns_names(text), addresses::parse_metrics(text)));
    drop((durations::parse_seconds(text), durations::parse_milliseconds(text), moments::parse_moment(text)));
    drop((procfile::parse(text), procfile::parse_copies(text), env_file::parse(text)));
    drop((names::Name::parse(text), names::to_node_name(text), parse::limits::parse(text)));
    drop((text.parse::<method::Method>(), signature::parameters(text), trace_id::parse(text)));
    drop((plain::parse_server(text), text.parse::<qmesh_gateway::import::Target>()));
    drop((text.parse::<qmesh_qtalk::Address>(), text.parse::<qmesh_gateway::qtalk::ListenAddress>()));
});
