//! Checks the host against the vectors that the packages use too.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Bytes, BytesMut};
use data_encoding::HEXLOWER;
use qmesh::{Cause, Code, Codec, Failure, Outcome, Reason, Status};
use serde_json::{Value, json};

use super::*;
use crate::{
    operations::Offering,
    pack::{Number, decode},
    session::split_frame,
};

/// The frames that `sender` sends, by name.
fn vectors(sender: &str) -> BTreeMap<String, Vec<u8>> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/protocol/workers.json");
    let all: Vec<Value> = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let text = |vector: &Value, key| vector[key].as_str().unwrap().to_owned();
    let own = all.iter().filter(|vector| vector["sender"] == sender || vector["sender"] == "both");
    own.map(|it| (text(it, "name"), HEXLOWER.decode(text(it, "hex").as_bytes()).unwrap())).collect()
}

fn packed(value: &Value) -> Vec<u8> {
    Codec::MessagePack.encode(value).unwrap()
}

fn parse(name: &str) -> WorkerFrame {
    let frame = split_frame(&mut BytesMut::from(&*vectors("worker")[name]), 1024).unwrap().unwrap();
    WorkerFrame::parse(frame).unwrap()
}

#[test]
fn the_host_writes_each_of_its_vectors() {
    let (state, arguments) = (packed(&json!({ "cents": 120 })), packed(&json!({ "sku": "pear" })));
    let context = InvocationContext {
        caller: "node/web".into(),
        on_behalf_of: Some("client/ada".into()),
        key: Some("ada"),
        remaining: Some(Duration::from_millis(9998)),
        traceparent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".into()),
        tracestate: None,
        metadata: Some([("tenant", "a")].into()),
    };
    let call =
        &Invocation { target: Target::Method(0), context, state: Some((1, &state)), arguments: &arguments };
    let context = InvocationContext { caller: "node/app".into(), key: Some("ada"), ..Default::default() };
    let reminder =
        &Invocation { target: Target::Reminder("expire/7"), context, state: None, arguments: &[0xc0] };
    let status = Status::new(Code::NotFound, "no such article");
    let (error, aborted) = (Codec::MessagePack.encode(&status).unwrap(), Failure::from(status));
    let failure = Failure::new(Outcome::NotSent, Reason::NoEndpoint, "no node serves shop.Cart");
    let frames = [
        ("welcome", HostFrame::Welcome { node: "app", frame_bytes_max: 128 << 20 }),
        ("invoke", HostFrame::Invoke { id: 2, offer: 1, invocation: call }),
        ("invoke_reminder", HostFrame::Invoke { id: 4, offer: 1, invocation: reminder }),
        ("reply", HostFrame::Reply(1, &[0xcc, 240])),
        ("reply_with_stream", HostFrame::Opened(1)),
        (
            "error",
            HostFrame::Error {
                id: 1,
                code: Code::NotFound,
                message: "no such article",
                value: &error,
                is_internal: false,
            },
        ),
        (
            "internal_error",
            HostFrame::Error {
                id: 1,
                code: Code::Unknown,
                message: "no disk",
                value: &[0xc0],
                is_internal: true,
            },
        ),
        ("failure", HostFrame::Failure(1, &failure)),
        ("cancel", HostFrame::Cancel(2)),
        ("item", HostFrame::Item(1, &[0xc4, 3, 1, 2, 0xff])),
        ("end", HostFrame::End(1, None)),
        ("abort", HostFrame::End(2, Some(&aborted))),
        ("credit", HostFrame::Credit(1, 16)),
        ("ping", HostFrame::Ping),
        ("drain", HostFrame::Drain(&[1, 2])),
    ];
    let written = frames.map(|(name, frame)| {
        let mut bytes = Vec::new();
        frame.append(&mut bytes);
        (name.to_owned(), bytes)
    });
    assert_eq!(BTreeMap::from(written), vectors("host"));
}

#[test]
fn the_host_reads_each_vector_of_a_worker() {
    vectors("worker").keys().for_each(|name| drop(parse(name)));
    assert!(matches!(parse("hello"), WorkerFrame::Hello(Hello { version: VERSION, pid: 4711, .. })));
    let WorkerFrame::Call(call) = parse("call") else { panic!("not a call") };
    let options = call.options.unwrap();
    assert_eq!((call.id, &*call.service, &*call.method, call.parent), (1, "shop.Cart", "add", None));
    assert_eq!((options.key.as_deref(), options.timeout()), (Some("ada"), Some(Duration::from_millis(500))));
    assert_eq!(call.arguments, packed(&json!({ "sku": "pear" })));
    assert!(matches!(parse("nested_call"), WorkerFrame::Call(call) if call.parent == Some(2)));

    let WorkerFrame::Answer(2, Answer::Reply { commit: Some(commit), .. }) = parse("reply_with_commit")
    else {
        panic!("not a reply")
    };
    let Commit { state, reminders, outbox, messages, deletes } = Commit::parse(commit).unwrap();
    assert!(messages.is_empty());
    assert_eq!((state.unwrap(), deletes), (packed(&json!({ "cents": 240 })).into(), false));
    assert_eq!(reminders, [("expire".into(), Some(Number(3_600_000))), ("nudge".into(), None)]);
    assert!(
        matches!(&outbox[..], [OutboxCall { options, until_ok: false, .. }] if options.key.as_deref() == Some("pear"))
    );

    let WorkerFrame::Answer(2, Answer::Failed(failure)) = parse("bad_arguments") else {
        panic!("not a failure")
    };
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::BadArguments));
    assert!(
        matches!(parse("abort"), WorkerFrame::End(2, Some(failure)) if failure.code() == Some(Code::NotFound))
    );
}

#[test]
fn awaited_and_is_internal_are_optional() {
    assert!(matches!(parse("nested_call"), WorkerFrame::Call(call) if !call.is_awaited));
    assert!(matches!(parse("awaited_call"), WorkerFrame::Call(call) if call.is_awaited));
    for name in ["abort", "internal_abort", "internal_failure"] {
        let (WorkerFrame::End(_, Some(failure)) | WorkerFrame::Answer(_, Answer::Failed(failure))) =
            parse(name)
        else {
            panic!("{name} is not a failure")
        };
        assert_eq!(failure.marked_cause() == Some(Cause::Internal), name != "abort", "{name}");
    }
}

#[test]
fn a_log_record_has_its_exception_and_its_trace() {
    let WorkerFrame::Log(2, record) = parse("log") else { panic!("not a record") };
    assert_eq!((record.level, &*record.logger), (tracing::Level::ERROR, "shop"));
    assert_eq!(record.exception.unwrap().0, "KeyError");
    assert_eq!(record.trace.trace_id().as_deref(), Some("0af7651916cd43dd8448eb211c80319c"));
}

#[test]
fn a_concurrency_is_strict_unless_its_offer_says_otherwise() {
    let limits_of = |name| {
        let WorkerFrame::Call(call) = parse(name) else { panic!("{name} is not a call") };
        let limits = decode::<Offering>(&call.arguments).unwrap().limits();
        (limits.concurrency, limits.is_strict, limits.exclusive_timeout)
    };
    assert_eq!(limits_of("serve"), (256, true, None));
    assert_eq!(limits_of("serve_with_limits"), (256, false, Some(Duration::from_secs(30))));
}

#[test]
fn a_cut_frame_is_malformed_and_an_oversized_one_is_rejected_by_its_length() {
    let frame = Bytes::from(vectors("worker").remove("reply_with_commit").unwrap());
    for cut in 4..frame.len() {
        assert!(WorkerFrame::parse(frame.slice(4..cut)).is_err(), "{cut}");
        assert_eq!(split_frame(&mut BytesMut::from(&frame[..cut]), 1024), Ok(None));
    }
    assert!(split_frame(&mut BytesMut::from(&frame[..4]), 16).is_err());
}

#[test]
fn a_commit_with_an_unknown_key_is_rejected() {
    assert!(Commit::parse(packed(&json!({ "rows": [] })).into()).is_err());
}
