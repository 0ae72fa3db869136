//! Follows the requests of an HTTP/1 connection, to find a `Content-Length` that hyper hides.
//!
//! hyper rejects malformed requests and closes their connection, so this only has to agree with it on valid ones.

/// The bytes of a line that are kept, apart from whitespace. Only a length with many leading zeros needs more.
const LINE_BYTES_MAX: usize = 64;

/// The position in the bytes that a client sends.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Framing {
    part: Part,
    /// The start of the current line, in lower case and without whitespace.
    line: Vec<u8>,
    /// The bytes of a body to pass before the next line.
    skipped: u64,
    may_switch: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Part {
    /// A head that has no framing header so far.
    #[default]
    Head,
    SizedHead(u64),
    ChunkedHead,
    ChunkSize,
    Trailers,
    /// After a head with both headers, or in another protocol.
    Lost,
}

impl Framing {
    /// Whether a request may have had both `Content-Length` and `Transfer-Encoding`. With pipelining, that may be a
    /// later request than the current one.
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.part == Part::Lost
    }

    /// Stops following after status 101.
    pub(crate) const fn switch(&mut self) {
        if self.may_switch {
            self.part = Part::Lost;
        }
    }

    pub(crate) fn read(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && self.part != Part::Lost {
            let skipped = usize::try_from(self.skipped).unwrap_or(usize::MAX).min(bytes.len());
            (self.skipped, bytes) = (self.skipped - skipped as u64, &bytes[skipped..]);
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let text = bytes[..end.unwrap_or(bytes.len())].iter().filter(|byte| !byte.is_ascii_whitespace());
            self.line.extend(text.take(LINE_BYTES_MAX - self.line.len()).map(u8::to_ascii_lowercase));
            let Some(end) = end else { return };
            self.part = self.after_line().unwrap_or(Part::Lost);
            self.line.clear();
            bytes = &bytes[end + 1..];
        }
    }

    fn after_line(&mut self) -> Option<Part> {
        let line = self.line.as_slice();
        let number = |digits: &[u8], radix| u64::from_str_radix(str::from_utf8(digits).ok()?, radix).ok();
        Some(match self.part {
            Part::ChunkSize => {
                let digits =
                    line.split(|byte| *byte == b';').next().filter(|it| it.len() < LINE_BYTES_MAX)?;
                match number(digits, 16)? {
                    0 => Part::Trailers,
                    size => {
                        self.skipped = size.checked_add("\r\n".len() as u64)?;
                        Part::ChunkSize
                    }
                }
            }
            Part::SizedHead(length) if line.is_empty() => {
                self.skipped = length;
                Part::Head
            }
            Part::ChunkedHead if line.is_empty() => Part::ChunkSize,
            _ if line.is_empty() => Part::Head,
            Part::Trailers => Part::Trailers,
            Part::SizedHead(_) if line.starts_with(b"transfer-encoding:") => Part::Lost,
            _ if line.starts_with(b"transfer-encoding:") => Part::ChunkedHead,
            _ if line == b"pri*http/2.0" => Part::Lost,
            part => match line.strip_prefix(b"content-length:") {
                Some(_) if part == Part::ChunkedHead || line.len() == LINE_BYTES_MAX => Part::Lost,
                Some(digits) => Part::SizedHead(number(digits, 10)?),
                None => {
                    self.may_switch |= line.starts_with(b"upgrade:");
                    part
                }
            },
        })
    }
}
