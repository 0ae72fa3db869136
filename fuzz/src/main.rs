//! Runs the decoder that the environment variable `DECODER` names under libFuzzer:
//!
//! ```sh
//! DECODER=transport_pem cargo fuzz run --sanitizer none decoder fuzz/corpus/transport_pem
//! ```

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
#[path = "../../services/cli/src/parse/text_stream.rs"]
mod text_stream;
#[path = "../../services/cli/src/parse/trace_id.rs"]
mod trace_id;

use std::{env, process, sync::LazyLock};

use qmesh::__cli::parse::{self, addresses, durations, names};

type Decoder = fn(&[u8]);

static DECODER: LazyLock<Decoder> = LazyLock::new(|| {
    env::var("DECODER").ok().and_then(|name| find(&name)).unwrap_or_else(|| {
        eprintln!("error: set DECODER to the name of a directory in fuzz/corpus");
        process::exit(2)
    })
});

libfuzzer_sys::fuzz_target!(init: { LazyLock::force(&DECODER); }, |bytes: &[u8]| (*DECODER)(bytes));

/// Defines `find` for these functions of each crate's module `fuzzing`.
macro_rules! decoders {
    ($($library:ident: $($decoder:ident),+;)+) => {
        fn find(name: &str) -> Option<Decoder> {
            let decoder: Decoder = match name {
                "cli_values" => cli_values,
                $($(stringify!($decoder) => $library::fuzzing::$decoder,)+)+
                _ => return None,
            };
            Some(decoder)
        }
    };
}

decoders! {
    qmesh: runtime_backup, runtime_caller, runtime_claim, runtime_console, runtime_control, runtime_exact,
        runtime_failure, runtime_frames, runtime_head, runtime_hello, runtime_items, runtime_json,
        runtime_msgpack, runtime_notes, runtime_open, runtime_opened, runtime_otel, runtime_peers,
        runtime_policy, runtime_policy_file, runtime_question, runtime_record, runtime_remote,
        runtime_served, runtime_stream, runtime_traceparent;
    qmesh_discovery: discovery_address_file, discovery_compression, discovery_gossip_filter,
        discovery_gossip_message, discovery_record, discovery_record_text;
    qmesh_gateway: gateway_descriptors, gateway_gob, gateway_graphql_document, gateway_graphql_request,
        gateway_graphql_socket, gateway_origins, gateway_publish, gateway_socket, gateway_unary,
        gateway_upload, gateway_yjs;
    qmesh_host: worker_commands, worker_frames, worker_service;
    qmesh_http: http_headers, http_message, http_routes, http_url;
    qmesh_ingress: ingress_documents, ingress_http2, ingress_jwt;
    qmesh_qtalk: qtalk_cbor, qtalk_frames, qtalk_json, qtalk_qmux_decoder, qtalk_qmux_machine;
    qmesh_replicas: replicas_update;
    qmesh_schema: schema_description, schema_descriptors, schema_http_rule, schema_lock, schema_proto_json,
        schema_values;
    qmesh_services: services_backup, services_lease, services_nats, services_postgres, services_qight,
        services_socks, services_topic_frames, services_topic_names;
    qmesh_store: store_block, store_connection_string, store_journal, store_page;
    qmesh_transport: transport_address, transport_certificates, transport_first_bytes,
        transport_gopher_pipe, transport_http_proxy, transport_invitation, transport_join_answer,
        transport_join_request, transport_memory_frame, transport_mux_hello, transport_mux_session,
        transport_node_id, transport_pem, transport_proxy_answer, transport_revocations, transport_spiffe,
        transport_udp_table, transport_websocket;
    qmesh_workflows: workflows_journal;
}

/// The values of flags, JSON input and method signatures, as `qmesh` reads them. The program has no library,
/// so this crate includes its source files.
fn cli_values(bytes: &[u8]) {
    for value in json::Values::new(bytes).flatten() {
        serde_json::from_str::<serde::de::IgnoredAny>(&value).expect("each piece is one JSON value");
    }
    let Ok(text) = &qmesh::files::decode(bytes) else { return };
    drop((addresses::parse_nodes(text), addresses::parse_dns_names(text), addresses::parse_metrics(text)));
    drop((durations::parse_seconds(text), durations::parse_milliseconds(text), moments::parse_moment(text)));
    drop((procfile::parse(text), procfile::parse_copies(text), env_file::parse(text)));
    drop((names::Name::parse(text), names::to_node_name(text), parse::limits::parse(text)));
    drop((text.parse::<method::Method>(), signature::parameters(text), trace_id::parse(text)));
    drop((plain::parse_server(text), text.parse::<qmesh_gateway::import::Target>()));
    drop((text.parse::<qmesh_qtalk::Address>(), text.parse::<qmesh_gateway::qtalk::ListenAddress>()));
}
