//! Tests of the limits and rejections. tests/e2e/gateway/test_import_sources.py has the files of real servers.

use prost::Message as _;
use prost_reflect::ServiceDescriptor;

use super::{DESCRIBED_BYTES_MAX, File, Files, Selection};

const SERVICE: &str = r#"
    syntax = "proto3";
    import "google/protobuf/any.proto";
    // A comment.
    message Parcel { google.protobuf.Any content = 1; }
    service Post { rpc Send(Parcel) returns (Parcel); }
"#;

fn parse(name: &str, text: &str) -> File {
    let parsed = protox::file::File::from_source(name, text).unwrap();
    File::decode(&parsed.file_descriptor_proto().encode_to_vec()[..]).unwrap()
}

fn describe(all: &[File]) -> Result<ServiceDescriptor, String> {
    let mut files = Files::default();
    for file in all {
        files.add(&file.encode_to_vec()).unwrap();
    }
    let selection = Selection { services: vec!["Post".to_owned()], ..Selection::new() };
    Ok(files.describe(&selection).map_err(|error| error.0)?.remove(0))
}

#[test]
fn a_future_edition_is_rejected_only_if_the_service_needs_the_file() {
    let future = |file| File { syntax: "editions".to_owned(), edition: 1002, ..file };
    let error = describe(&[future(parse("post.proto", SERVICE))]).unwrap_err();
    assert_eq!(error, "post.proto: it uses an edition other than 2023 and 2024");
    let service =
        describe(&[parse("post.proto", SERVICE), future(parse("b.proto", "message B {}"))]).unwrap();
    assert!(service.parent_pool().get_message_by_name("B").is_none());
}

#[test]
fn payloads_that_do_not_fit_into_a_description_are_left_out() {
    let large = parse("large.proto", &format!("message {} {{}}", "L".repeat(DESCRIBED_BYTES_MAX)));
    let service =
        describe(&[parse("post.proto", SERVICE), large, parse("small.proto", "message S {}")]).unwrap();
    let has = |name| service.parent_pool().get_file_by_name(name).is_some();
    assert_eq!((has("large.proto"), has("small.proto")), (false, true));
}

#[test]
fn comments_are_kept_while_they_fit_into_a_description() {
    let has_comments = |text: &str| {
        let service = describe(&[parse("post.proto", text)]).unwrap();
        service.parent_file().file_descriptor_proto().source_code_info.is_some()
    };
    assert!(has_comments(SERVICE));
    assert!(!has_comments(&SERVICE.replace("A comment.", &"x".repeat(DESCRIBED_BYTES_MAX))));
}

#[test]
fn a_conflict_among_payloads_does_not_fail_the_service() {
    let service =
        describe(&[parse("post.proto", SERVICE), parse("copy.proto", "message Parcel {}")]).unwrap();
    assert!(service.parent_pool().get_file_by_name("copy.proto").is_none());
}
