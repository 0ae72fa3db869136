//! Parses the commands of a NATS client. Pure.

use crate::topics::{PAYLOAD_BYTES_MAX, Parts};

/// The longest line. It has room for a large token. A longer line disconnects the client.
pub(super) const LINE_BYTES_MAX: usize = 16 << 10;

/// One command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    /// `CONNECT`, with the client's options as JSON.
    Connect(&'a str),
    Publish(Parts<'a>),
    /// A publication or subscription whose line is not UTF-8, with its name in an error message.
    Unreadable(&'static str),
    Subscribe {
        filter: &'a str,
        group: Option<&'a str>,
        /// The subscription id, which the client chooses.
        sid: &'a str,
    },
    /// Unsubscribes immediately, or after a total number of messages.
    Unsubscribe {
        sid: &'a str,
        after: Option<u64>,
    },
    Ping,
    Pong,
}

/// An error that closes a connection. The messages are the strings that NATS clients recognize.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("Unknown Protocol Operation")]
    Unknown,
    #[error("Parser Error")]
    Malformed,
    #[error("Maximum Control Line Exceeded")]
    LongLine,
    #[error("Maximum Payload Violation")]
    LargePayload,
    #[error("Authorization Violation")]
    Unauthorized,
    #[error("Authentication Timeout")]
    AuthenticationTimeout,
    #[error("User Authentication Expired")]
    Expired,
    #[error("Stale Connection")]
    Stale,
    #[error("maximum connections exceeded")]
    TooManyConnections,
    /// Not an authorization error, after which clients would stop reconnecting.
    #[error("{}", qmesh_ingress::Lapsed::LockedOut)]
    LockedOut,
    /// Not reported to the client, which would otherwise close permanently instead of reconnecting.
    #[error("Slow Consumer")]
    SlowConsumer,
    /// The client's unfinished command does not fit into the node's memory budget. Not reported either.
    #[error("Out Of Memory")]
    OutOfMemory,
}

/// Parses and consumes one command. Returns `None`, consuming nothing, if the command is incomplete.
pub(super) fn take<'a>(bytes: &mut &'a [u8]) -> Result<Option<Command<'a>>, Violation> {
    let Some(end) = bytes.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if bytes.len() < LINE_BYTES_MAX { Ok(None) } else { Err(Violation::LongLine) };
    };
    let (line, mut rest) = bytes.split_at(end + 1);
    let Ok(line) = str::from_utf8(line) else { return take_unreadable(line, rest, bytes) };
    let line = line.trim_ascii();
    let (verb, arguments) = line.split_once([' ', '\t']).unwrap_or((line, ""));
    let verb_is = |name: &str| verb.eq_ignore_ascii_case(name);
    let command = if verb_is("CONNECT") {
        Command::Connect(arguments)
    } else {
        let (mut words, mut count) = ([""; 5], 0);
        for (slot, word) in words.iter_mut().zip(arguments.split_ascii_whitespace()) {
            (*slot, count) = (word, count + 1);
        }
        let published = match words[..count] {
            [topic, bytes] if verb_is("PUB") => take_publish(topic, "", "0", bytes, &mut rest),
            [topic, reply_to, bytes] if verb_is("PUB") => {
                take_publish(topic, reply_to, "0", bytes, &mut rest)
            }
            [topic, headers, bytes] if verb_is("HPUB") => take_publish(topic, "", headers, bytes, &mut rest),
            [topic, reply_to, headers, bytes] if verb_is("HPUB") => {
                take_publish(topic, reply_to, headers, bytes, &mut rest)
            }
            ref words => parse_other(verb_is, words).map(Some),
        };
        let Some(command) = published? else { return Ok(None) };
        command
    };
    *bytes = rest;
    Ok(Some(command))
}

/// Skips a command whose line is not UTF-8. `rest` follows the line.
fn take_unreadable<'a>(
    line: &[u8],
    mut rest: &'a [u8],
    bytes: &mut &'a [u8],
) -> Result<Option<Command<'a>>, Violation> {
    let mut words = line.trim_ascii().split(u8::is_ascii_whitespace);
    let what = match &words.next().unwrap_or_default().to_ascii_uppercase()[..] {
        b"PUB" | b"HPUB" => {
            let length =
                words.next_back().and_then(|it| str::from_utf8(it).ok()).ok_or(Violation::Malformed)?;
            let Some(_skipped) = take_publish("", "", "0", length, &mut rest)? else { return Ok(None) };
            "Publish"
        }
        b"SUB" | b"UNSUB" => "Subscription",
        _ => return Err(Violation::Malformed),
    };
    *bytes = rest;
    Ok(Some(Command::Unreadable(what)))
}

fn parse_other<'a>(verb_is: impl Fn(&str) -> bool, words: &[&'a str]) -> Result<Command<'a>, Violation> {
    Ok(match *words {
        [filter, sid] if verb_is("SUB") => Command::Subscribe { filter, group: None, sid },
        [filter, group, sid] if verb_is("SUB") => Command::Subscribe { filter, group: Some(group), sid },
        [sid] if verb_is("UNSUB") => Command::Unsubscribe { sid, after: None },
        [sid, after] if verb_is("UNSUB") => Command::Unsubscribe { sid, after: after.parse().ok() },
        _ if verb_is("PING") => Command::Ping,
        _ if verb_is("PONG") => Command::Pong,
        _ if ["PUB", "HPUB", "SUB", "UNSUB"].into_iter().any(verb_is) => {
            return Err(Violation::Malformed);
        }
        _ => return Err(Violation::Unknown),
    })
}

fn take_publish<'a>(
    topic: &'a str,
    reply_to: &'a str,
    headers: &str,
    bytes: &str,
    rest: &mut &'a [u8],
) -> Result<Option<Command<'a>>, Violation> {
    let (headers, bytes): (usize, usize) = (number(headers)?, number(bytes)?);
    if bytes > PAYLOAD_BYTES_MAX {
        return Err(Violation::LargePayload);
    }
    let Some(body) = rest.split_off(..bytes + 2) else { return Ok(None) };
    let body = body.strip_suffix(b"\r\n").and_then(|body| body.split_at_checked(headers));
    let (headers, payload) = body.ok_or(Violation::Malformed)?;
    Ok(Some(Command::Publish(Parts { topic, reply_to, headers, payload })))
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, Violation> {
    text.parse().map_err(|_no_number| Violation::Malformed)
}
