//! The handshake messages of memory endpoints, and their encoding.
//!
//! ```text
//! kind u8 | payload                          all integers big-endian
//!   1 hello   certificates, each u32 length + DER     both sides, before anything else
//!   2 accept                                          the session starts
//!   3 refuse  alert u8                                the reason, as a TLS alert
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustls_pki_types::CertificateDer;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Hello { chain: Vec<CertificateDer<'static>> },
    Accept,
    Refuse { alert: u8 },
}

/// An error from decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FrameError {
    #[error("the frame is truncated")]
    Short,
    #[error("the frame has extra bytes at its end")]
    Long,
    #[error("there is no frame kind {0}")]
    Kind(u8),
}

// === impl Frame ===

impl Frame {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Hello { chain } => {
                out.put_u8(1);
                for certificate in chain {
                    out.put_u32(
                        u32::try_from(certificate.len()).expect("a certificate is a few hundred bytes"),
                    );
                    out.put_slice(certificate);
                }
            }
            Self::Accept => out.put_u8(2),
            Self::Refuse { alert } => {
                out.put_u8(3);
                out.put_u8(*alert);
            }
        }
        out.freeze()
    }

    pub(super) fn decode(mut bytes: Bytes) -> Result<Self, FrameError> {
        let bytes = &mut bytes;
        let frame = match bytes.try_get_u8().map_err(truncated_error)? {
            1 => Self::Hello { chain: get_chain(bytes)? },
            2 => Self::Accept,
            3 => Self::Refuse { alert: bytes.try_get_u8().map_err(truncated_error)? },
            kind => return Err(FrameError::Kind(kind)),
        };
        if bytes.is_empty() { Ok(frame) } else { Err(FrameError::Long) }
    }
}

// === helpers ===

fn truncated_error(_error: bytes::TryGetError) -> FrameError {
    FrameError::Short
}

fn get_chain(bytes: &mut Bytes) -> Result<Vec<CertificateDer<'static>>, FrameError> {
    let mut chain = Vec::new();
    while !bytes.is_empty() {
        let length = bytes.try_get_u32().map_err(truncated_error)?;
        let length = usize::try_from(length).map_err(|_beyond| FrameError::Short)?;
        if bytes.len() < length {
            return Err(FrameError::Short);
        }
        chain.push(CertificateDer::from(Vec::from(bytes.split_to(length))));
    }
    Ok(chain)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn every_kind() -> Vec<Frame> {
        vec![
            Frame::Hello { chain: vec![vec![1, 2, 3].into(), vec![].into()] },
            Frame::Accept,
            Frame::Refuse { alert: 48 },
        ]
    }

    #[test]
    fn frames_round_trip() {
        for frame in every_kind() {
            assert_eq!(Frame::decode(frame.encode()), Ok(frame));
        }
    }

    #[test]
    fn a_frame_truncated_at_any_byte_is_rejected() {
        for frame in every_kind() {
            let whole = frame.encode();
            for cut in 0..whole.len() {
                let decoded = Frame::decode(whole.slice(..cut));
                let shorter_hello = matches!(&decoded, Ok(Frame::Hello { chain }) if chain.len() < 2);
                assert!(
                    shorter_hello || decoded == Err(FrameError::Short),
                    "{frame:?} truncated at {cut}: {decoded:?}"
                );
            }
        }
    }

    #[test]
    fn invalid_frames_are_rejected() {
        assert_eq!(Frame::decode(Bytes::from_static(&[0])), Err(FrameError::Kind(0)));
        assert_eq!(Frame::decode(Bytes::from_static(&[2, 0])), Err(FrameError::Long));
    }

    proptest! {
        #[test]
        fn any_chain_round_trips(chain in vec(vec(any::<u8>(), 0..50), 0..3)) {
            let frame = Frame::Hello { chain: chain.into_iter().map(CertificateDer::from).collect() };
            assert_eq!(Frame::decode(frame.encode()), Ok(frame));
        }

        #[test]
        fn any_decodable_bytes_round_trip(kind in 0u8..5, payload: Vec<u8>) {
            let bytes = Bytes::from([&[kind], &payload[..]].concat());
            if let Ok(frame) = Frame::decode(bytes.clone()) {
                assert_eq!(frame.encode(), bytes, "{frame:?}");
            }
        }
    }
}
