//! Finds the frames in one direction of an HTTP/2 connection (RFC 9113, section 4.1).

/// The size of a frame's header.
const HEADER_BYTES: usize = 9;
/// The offset of the type in a header.
const TYPE_AT: usize = 3;
/// The offset of the flags in a header.
const FLAGS_AT: usize = 4;
/// The type of a frame with a part of a body.
const DATA: u8 = 0;
/// The type of a frame that starts a head or trailers.
const HEADERS: u8 = 1;
/// The type of a frame that aborts a stream.
const RST_STREAM: u8 = 3;
/// The type of a frame with settings, or with their acknowledgement.
const SETTINGS: u8 = 4;
/// The type of a frame that continues a head or trailers.
const CONTINUATION: u8 = 9;
/// An unassigned type, which a receiver has to ignore.
pub(super) const IGNORED: u8 = 0xff;
/// The flag of a sender's last frame on a stream.
const END_STREAM: u8 = 1;
/// The flag of an acknowledgement.
const ACK: u8 = 1;
/// The flag of the last frame of a head or of trailers.
const END_HEADERS: u8 = 4;
/// The id of the setting `SETTINGS_MAX_CONCURRENT_STREAMS`.
const MAX_CONCURRENT_STREAMS: u8 = 3;

/// A position in a sequence of frames.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Frames {
    header: [u8; HEADER_BYTES],
    filled: usize,
    payload_left: usize,
    expects_continuation: bool,
    is_past_first: bool,
}

/// What [`Frames::advance`] has read.
#[derive(Default)]
pub(super) struct Step {
    pub(super) bytes: usize,
    /// The header that these bytes complete.
    pub(super) header: Option<Header>,
    /// The offset of the type, if the frame acknowledges settings. If its flags have not arrived yet, any empty
    /// `SETTINGS` frame but the first counts.
    pub(super) acknowledgement_at: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    kind: u8,
    flags: u8,
    pub(super) stream: u32,
}

/// Encodes the frame that announces a limit on concurrent streams.
pub(super) fn announcement(streams: usize) -> Vec<u8> {
    let mut frame = vec![0, 0, 6, SETTINGS, 0, 0, 0, 0, 0, 0, MAX_CONCURRENT_STREAMS];
    frame.extend(u32::try_from(streams).unwrap_or(u32::MAX).to_be_bytes());
    frame
}

impl Frames {
    /// Whether another frame may be inserted here.
    pub(super) const fn is_between_frames(&self) -> bool {
        self.filled == 0 && self.payload_left == 0 && !self.expects_continuation
    }

    /// Reads some of `data`, but not beyond the end of a header or a payload.
    pub(super) fn advance(&mut self, data: &[u8]) -> Step {
        if self.payload_left > 0 {
            let bytes = self.payload_left.min(data.len());
            self.payload_left -= bytes;
            return Step { bytes, ..Step::default() };
        }
        let start = self.filled;
        let bytes = data.len().min(HEADER_BYTES - start);
        self.filled += bytes;
        self.header[start..self.filled].copy_from_slice(&data[..bytes]);
        let acknowledgement_at = TYPE_AT.checked_sub(start).filter(|_| self.is_acknowledgement());
        let header = (self.filled == HEADER_BYTES).then(|| self.finish_header());
        Step { bytes, header, acknowledgement_at }
    }

    fn is_acknowledgement(&self) -> bool {
        let header = &self.header[..self.filled];
        self.is_past_first
            && header.starts_with(&[0, 0, 0, SETTINGS])
            && header.get(FLAGS_AT).is_none_or(|flags| flags & ACK != 0)
    }

    const fn finish_header(&mut self) -> Header {
        let [high, middle, low, kind, flags, stream @ ..] = self.header;
        self.filled = 0;
        self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.expects_continuation = matches!(kind, HEADERS | CONTINUATION) && flags & END_HEADERS == 0;
        self.is_past_first = true;
        Header { kind, flags, stream: u32::from_be_bytes(stream) & (u32::MAX >> 1) }
    }
}

impl Header {
    pub(super) const fn has_fields(self) -> bool {
        self.kind == HEADERS
    }

    pub(super) const fn is_reset(self) -> bool {
        self.kind == RST_STREAM
    }

    /// Whether its sender is done with the stream.
    pub(super) const fn is_last(self) -> bool {
        self.is_reset() || (matches!(self.kind, DATA | HEADERS) && self.flags & END_STREAM != 0)
    }
}
