//! The fuzz target of the frames that browsers send.

use tokio::time::Instant;

use super::{
    frame::{Hello, Incoming},
    session::{CallResult, Command, Session, UploadEvent},
};

/// Decodes the bytes as a hello and as a value, then feeds them to a session as frames with one-byte length
/// prefixes.
///
/// # Panics
/// If a value converts to invalid JSON.
pub fn gateway_socket(bytes: &[u8]) {
    drop(Hello::decode(bytes));
    convert(bytes);
    let now = Instant::now();
    let (mut session, mut rest, mut newest) = (Session::new(0, 100, now), bytes, 0);
    while let Some((length, tail)) = rest.split_first() {
        let (frame, tail) = tail.split_at(tail.len().min((*length).into()));
        rest = tail;
        let Ok(frame) = Incoming::decode(frame) else { continue };
        match session.receive(frame, now) {
            Ok(Some(Command::Begin(call))) => {
                newest = call.id;
                convert(&call.arguments);
            }
            Ok(Some(Command::Cancel(id))) => session.end(id, CallResult::Complete),
            Ok(None) => {}
            Err(_violation) => return,
        }
        if let Some(UploadEvent::Item(item)) = session.take_upload(newest) {
            convert(&item);
        }
        assert!(session.wake_at() > now);
        while session.next_frame().is_some() {}
    }
}

fn convert(value: &[u8]) {
    if let Ok(json) = qmesh_schema::cbor_to_json(value) {
        serde_json::from_str::<serde::de::IgnoredAny>(&json).expect("the converted value is valid JSON");
    }
}
