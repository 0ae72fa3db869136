//! Wire codes for outcomes and reasons. A code never changes its meaning.

use std::time::Duration;

use crate::{
    call::{Failure, Outcome, Reason},
    contract::{Cause, Code},
    time::duration::micros,
    wire::messages::WireFailure,
};

const OUTCOMES: [(u32, Outcome); 3] =
    [(1, Outcome::NotSent), (2, Outcome::NotExecuted), (3, Outcome::Unknown)];

const REASONS: [(u32, Reason); 21] = [
    (1, Reason::NoEndpoint),
    (2, Reason::DeadlineExceeded),
    (3, Reason::Cancelled),
    (4, Reason::Overloaded),
    (5, Reason::Unreachable),
    (6, Reason::ConnectionLost),
    (7, Reason::Panicked),
    (8, Reason::Unavailable),
    (9, Reason::UnknownService),
    (10, Reason::UnknownMethod),
    (11, Reason::Incompatible),
    (12, Reason::UnknownCodec),
    (13, Reason::BadArguments),
    (14, Reason::BadReply),
    (15, Reason::TooLarge),
    (16, Reason::Refused),
    (17, Reason::Protocol),
    (18, Reason::TooManyHops),
    (19, Reason::Idle),
    (20, Reason::Moving),
    (21, Reason::Stale),
];

pub(crate) fn to_wire(failure: &Failure) -> WireFailure {
    let outcome = OUTCOMES.iter().find(|(_, outcome)| *outcome == failure.outcome());
    let reason = REASONS.iter().find(|(_, reason)| *reason == failure.reason());
    WireFailure {
        outcome: outcome.map_or(0, |(code, _)| *code),
        reason: reason.map_or(0, |(code, _)| *code),
        detail: truncate(failure.detail()),
        code: failure.code().map_or(0, Code::number),
        status_details: within_limit(failure.status_details()),
        retry_after_us: failure.retry_after().map(micros),
        cause: failure.marked_cause().map_or(0, Cause::number),
    }
}

/// Encodes a failure as the body of a reply.
pub(crate) fn encode(failure: &Failure) -> Vec<u8> {
    prost::Message::encode_to_vec(&to_wire(failure))
}

/// Maximum length in bytes of a failure's detail, which may quote a whole payload. Longer details are
/// truncated.
const DETAIL_MAX: usize = 1024;

/// Maximum size of a failure's gRPC error details. Larger details are omitted.
const STATUS_DETAILS_BYTES_MAX: usize = 6 << 10;

fn within_limit(status_details: &[u8]) -> Vec<u8> {
    if status_details.len() <= STATUS_DETAILS_BYTES_MAX { status_details.to_vec() } else { Vec::new() }
}

fn truncate(detail: &str) -> String {
    if detail.len() <= DETAIL_MAX {
        return detail.to_owned();
    }
    format!("{}…", &detail[..detail.floor_char_boundary(DETAIL_MAX)])
}

/// Decodes a failure. An unknown outcome number counts as *unknown*, the worst case. *Not sent* becomes *not
/// executed*, because the peer has responded to the call, so the call was sent.
pub(crate) fn from_wire(wire: WireFailure) -> Failure {
    let outcome = OUTCOMES.iter().find(|(code, _)| *code == wire.outcome);
    let reason = REASONS.iter().find(|(code, _)| *code == wire.reason);
    let code = Code::from_number(wire.code);
    // Replace control characters, so that the detail fits on one line. A status message (one with a code)
    // comes from the application, and is left unchanged.
    let detail = if code.is_some() { wire.detail } else { wire.detail.replace(char::is_control, " ") };
    Failure::new(
        outcome.map_or(Outcome::Unknown, |(_, outcome)| *outcome).max(Outcome::NotExecuted),
        reason.map_or(Reason::Other, |(_, reason)| *reason),
        detail,
    )
    .with_code(code)
    .with_cause(Cause::from_number(wire.cause))
    .with_retry_after(wire.retry_after_us.map(Duration::from_micros))
    .with_status_details(within_limit(&wire.status_details))
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;
    use crate::codec::Codec;

    #[test]
    fn every_failure_survives_the_wire() {
        for outcome in [Outcome::NotExecuted, Outcome::Unknown] {
            for (_, reason) in REASONS {
                let failure = Failure::new(outcome, reason, "why");
                assert_eq!(from_wire(to_wire(&failure)), failure);
            }
        }
    }

    #[test]
    fn each_cause_keeps_its_bytes() {
        for (cause, number) in
            [(Cause::Public, 1), (Cause::Internal, 2), (Cause::Store, 3), (Cause::Uncaught, 4)]
        {
            let failure = Failure::unknown(Reason::Refused, "").with_cause(Some(cause));
            assert_eq!(encode(&failure), [0x08, 3, 0x10, 16, 0x38, number]);
            assert_eq!(from_wire(to_wire(&failure)).marked_cause(), Some(cause));
        }
    }

    #[test]
    fn unknown_codes_decode_as_an_unknown_outcome_with_reason_other() {
        let strange =
            WireFailure { outcome: 99, reason: 99, detail: "new".into(), code: 99, ..WireFailure::default() };
        assert_eq!(from_wire(strange), Failure::unknown(Reason::Other, "new"));
    }

    #[test]
    fn status_details_are_sent_unless_they_exceed_the_limit() {
        let plain = Failure::unknown(Reason::Cancelled, "no");
        let with_details = |bytes| plain.clone().with_status_details(vec![7; bytes]);
        let largest = with_details(STATUS_DETAILS_BYTES_MAX);
        assert_eq!(from_wire(to_wire(&largest)), largest);
        assert_eq!(from_wire(to_wire(&with_details(STATUS_DETAILS_BYTES_MAX + 1))), plain);
    }

    #[test]
    fn a_serialized_failure_has_only_the_reasons_that_contracts_describe() {
        // Include unknown numbers: 0, and the number after the last reason.
        for reason in 0..=REASONS.len() + 1 {
            let number = u32::try_from(reason).unwrap();
            let failure = from_wire(WireFailure { outcome: 3, reason: number, ..WireFailure::default() });
            let is_renamed = matches!(failure.reason(), Reason::Moving | Reason::Stale | Reason::Other);
            let expected = if is_renamed { Reason::Unavailable } else { failure.reason() };
            for codec in Codec::ALL {
                let read: Failure = codec.decode(&codec.encode(&failure).unwrap()).unwrap();
                assert_eq!(read.reason(), expected, "{codec:?}");
            }
        }
    }

    /// A failure as a later version may write it.
    #[derive(Serialize)]
    struct LaterFailure {
        outcome: &'static str,
        reason: &'static str,
        detail: &'static str,
        service: &'static str,
        method: &'static str,
        endpoint: Option<String>,
        weather: u8,
    }

    #[test]
    fn a_failure_of_a_later_version_is_read() {
        for (outcome, reason, expected) in [
            ("HalfExecuted", "Overheated", (Outcome::Unknown, Reason::Other)),
            ("NotSent", "Moving", (Outcome::NotSent, Reason::Moving)),
        ] {
            let later = LaterFailure {
                outcome,
                reason,
                detail: "why",
                service: "a.B",
                method: "c",
                endpoint: None,
                weather: 7,
            };
            for codec in Codec::ALL {
                let read: Failure = codec.decode(&codec.encode(&later).unwrap()).unwrap();
                assert_eq!((read.outcome(), read.reason()), expected, "{codec:?}");
                assert_eq!(read.detail(), "why");
            }
        }
    }
}
