//! Decodes an input of any length by the rule of [`qmesh::files::decode`].

use std::{
    io::{self, BufRead as _, Cursor, ErrorKind, Read},
    pin::Pin,
    task::{Context, Poll, ready},
};

use encoding_rs::{Decoder, DecoderResult, UTF_8};
use tokio::io::{AsyncRead, ReadBuf};

/// The number of bytes that are read and decoded at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Yields its input as UTF-8 without a byte order mark. The text before a malformed character is read as usual, and
/// then reads fail with [`ErrorKind::InvalidData`].
pub(crate) struct TextStream<R> {
    input: R,
    chunk: Vec<u8>,
    decoder: Decoder,
    /// The text of the last chunk.
    text: Cursor<String>,
    /// What follows that text.
    next: Next,
}

#[derive(Clone, Copy, PartialEq)]
enum Next {
    Chunk,
    End,
    Malformed,
}

// === impl TextStream ===

impl<R> TextStream<R> {
    pub(crate) fn new(input: R) -> Self {
        let chunk = vec![0; CHUNK_BYTES];
        Self { input, chunk, decoder: UTF_8.new_decoder(), text: Cursor::default(), next: Next::Chunk }
    }

    /// Whether more input has to be decoded before a read can return.
    fn needs_chunk(&mut self) -> io::Result<bool> {
        let is_used_up = self.text.fill_buf()?.is_empty();
        if is_used_up && self.next == Next::Malformed {
            return Err(io::Error::new(ErrorKind::InvalidData, "it is not UTF-8 text: save it as UTF-8"));
        }
        Ok(is_used_up && self.next == Next::Chunk)
    }

    /// Decodes the first `length` bytes of the chunk. An empty chunk ends the input.
    fn decode_chunk(&mut self, length: usize) {
        let is_last = length == 0;
        let capacity = self.decoder.max_utf8_buffer_length_without_replacement(length);
        let mut text = String::with_capacity(capacity.expect("the length of a chunk cannot overflow"));
        let (result, _consumed) =
            self.decoder.decode_to_string_without_replacement(&self.chunk[..length], &mut text, is_last);
        if let Some(nul) = text.find('\0') {
            text.truncate(nul);
            self.next = Next::Malformed;
        } else if result != DecoderResult::InputEmpty {
            self.next = Next::Malformed;
        } else if is_last {
            self.next = Next::End;
        }
        self.text = Cursor::new(text);
    }
}

impl<R: Read> Read for TextStream<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.needs_chunk()? {
            let length = self.input.read(&mut self.chunk)?;
            self.decode_chunk(length);
        }
        self.text.read(into)
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for TextStream<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.needs_chunk()? {
            let mut chunk = ReadBuf::new(&mut this.chunk);
            ready!(Pin::new(&mut this.input).poll_read(cx, &mut chunk))?;
            let length = chunk.filled().len();
            this.decode_chunk(length);
        }
        Pin::new(&mut this.text).poll_read(cx, into)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::any;
    use qmesh::files;
    use qmesh_test_support::seeded;

    use super::*;

    /// Decodes bytes that arrive in two reads.
    fn decode(bytes: &[u8], split: usize) -> io::Result<String> {
        let (first, rest) = bytes.split_at(split % (bytes.len() + 1));
        io::read_to_string(TextStream::new(first.chain(rest)))
    }

    #[test]
    fn a_stream_decodes_like_a_file() {
        seeded::run(&any::<(String, Vec<u8>, usize)>(), |(text, noise, split)| {
            let marked = format!("\u{feff}{text}");
            let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            let without_mark = &little[2..];
            let cut = &little[..little.len() - 1];
            for bytes in
                [text.as_bytes(), marked.as_bytes(), &little[..], &big[..], without_mark, cut, &noise[..]]
            {
                assert_eq!(decode(bytes, split).ok(), files::decode(bytes).ok(), "{bytes:?}");
            }
        });
    }

    #[test]
    fn the_text_before_a_malformed_character_is_read() {
        let mut text = Vec::new();
        let error = TextStream::new(&b"one\ncaf\xe9\n"[..]).read_to_end(&mut text).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert_eq!(text, b"one\ncaf");
    }
}
