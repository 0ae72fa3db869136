//! qtalk's qmux: many channels over one byte stream, as qtalk's programs in Go and JavaScript speak it.
//!
//! Another protocol is called QMux too (QUIC's streams over TCP). The two have nothing in common.
//!
//! Most programs need only [`Session`](crate::Session) and [`Channel`](crate::Channel), which run on
//! tokio. This module has the parts below them, which do no I/O and have no clock: the seven
//! [messages](Message), the [`Decoder`] and the [`Machine`].
//!
//! The protocol has no handshake, no keep-alive, no encryption and no message that ends a session.
//! Either side opens channels. Each direction of a channel has a window, so a channel that nobody
//! reads stops only its own writer. A [`Violation`] closes the byte stream.
//!
//! # Living with qtalk-go and qtalk-js
//!
//! | The peer … | So this side … |
//! |---|---|
//! | ends the session on a message for a channel that it has freed | sends nothing after its CLOSE |
//! | sends DATA after its own CLOSE, or after ours | ignores messages for freed ids, and reuses an id only after 2^32 channels |
//! | sends DATA, EOF or CLOSE before OPEN_CONFIRMATION | keeps them for the channel |
//! | sends DATA after EOF | delivers it |
//! | stops all channels while one waits for `accept` | confirms at once, or answers OPEN_FAILURE if the queue is full or the program has stopped accepting |
//! | waits for ever on a CLOSE without EOF (JavaScript) | sends EOF before it closes |
//! | returns from a call only after CLOSE (JavaScript) | answers CLOSE at once |
//! | reads a frame only from a single DATA (JavaScript) | lets a write wait for window instead of splitting it |
//! | continues a split write only after WINDOW_ADJUST (JavaScript) | sends one when a full packet has been read |
//! | expects a message in one read | offers only whole messages to a write, and one message to an item |
//!
//! A write stays whole if it fits the peer's packet size and first window. Some peers give no window
//! back until it is used up, so a write that has waited for a second is split after all. That never
//! happens with a first window of 1 GiB, which qtalk-js has.
//!
//! A program in JavaScript has to await each write on a channel before the next one, because
//! qtalk-js mixes the parts of writes that it had to split. Clients from before 2021 ignore packet
//! sizes and windows, and are not supported.
//!
//! # Memory
//!
//! The existing peers advertise a window of 1 GiB for each channel. This side advertises only what
//! it is ready to hold, so it never has to end a session because the program reads slowly. A write
//! of the peer can still have any length. The figures are those of the default
//! [`Config`](crate::Config).
//!
//! - **Input: 64 MiB** for all channels that the peer opens. Each of 4096 channels has 8 KiB, and all
//!   channels share 32 MiB more. The first channel begins with 2 MiB and the nth with an nth of
//!   that. A window grows up to 4 MiB when the program reads much. A channel that this side opens
//!   adds its 8 KiB.
//! - **Replies: about 2 MiB.** The session stops reading when 1 MiB of them waits behind the write
//!   that is under way. It ends if that lasts for 30 s.
//! - **Output: twice 256 KiB and one DATA,** which has at most 16 MiB. Each channel also keeps the
//!   one write that waits for its turn.
//! - **Channels: a few hundred bytes each.** A dropped channel is forgotten when its last data is
//!   sent, even if the peer never answers OPEN or CLOSE.

mod carrier;
mod decoder;
mod driver;
mod error;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod handle;
mod ids;
mod machine;
mod message;
mod shared;
mod window;

pub(crate) use self::{
    carrier::{ByteStream, Items},
    handle::{Handle, Reader, Writer},
};
pub use self::{
    decoder::{Decoder, Piece},
    error::{ChannelError, SessionError, Violation},
    ids::ChannelId,
    machine::{Event, Machine},
    message::Message,
};

#[cfg(test)]
mod tests;
