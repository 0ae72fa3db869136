//! qtalk's qmux: multiplexes channels over one byte stream, compatible with the Go and JavaScript
//! implementations.
//!
//! This protocol is unrelated to the QMux protocol that carries QUIC streams over TCP.
//!
//! Most programs need only [`Session`](crate::Session) and [`Channel`](crate::Channel), which run on tokio.
//! This module has their sans-I/O core: the seven [messages](Message), the [`Decoder`] and the [`Machine`].
//!
//! The protocol has no handshake, keep-alive, encryption or session close message. Either side can open
//! channels. Each direction of a channel has its own flow control window, so an unread channel blocks only
//! its own writer. A [`Violation`] closes the byte stream.
//!
//! # Living with qtalk-go and qtalk-js
//!
//! | The peer … | So this side … |
//! |---|---|
//! | ends the session on a message for a channel that it has freed | sends nothing after its CLOSE |
//! | sends DATA after its own CLOSE, or after ours | ignores messages for freed ids, and reuses an id only after 2^32 channels |
//! | sends DATA, EOF or CLOSE before OPEN_CONFIRMATION | keeps them for the channel |
//! | sends DATA after EOF | delivers it |
//! | blocks all channels while one waits for `accept` | confirms immediately, or sends OPEN_FAILURE if the queue is full or the application has stopped accepting |
//! | hangs on a CLOSE without EOF (JavaScript) | sends EOF before it closes |
//! | returns from a call only after CLOSE (JavaScript) | responds to CLOSE at once |
//! | reads a frame only from a single DATA (JavaScript) | lets a write wait for window instead of splitting it |
//! | continues a split write only after WINDOW_ADJUST (JavaScript) | sends WINDOW_ADJUST when a full packet has been read |
//! | expects a message in one read | writes only whole messages, and one message per WebSocket item |
//!
//! A write is sent as one message if it fits the peer's packet size and initial window. Some peers replenish
//! the window only when it is exhausted, so a write that has been blocked for a second is split anyway. This
//! never happens with an initial window of 1 GiB, which qtalk-js uses.
//!
//! A JavaScript program must await each write on a channel before starting the next, because qtalk-js
//! interleaves the parts of split writes. Clients from before 2021 ignore packet sizes and windows, and are
//! not supported.
//!
//! # Memory
//!
//! The existing implementations advertise a window of 1 GiB per channel. This implementation advertises only
//! what it can buffer, so a slow application never forces it to end a session. The peer's writes can still
//! have any length. The figures below are for the default [`Config`](crate::Config).
//!
//! - **Input: 64 MiB** for all channels that the peer opens. Each of 4096 channels has 8 KiB, and all
//!   channels share another 32 MiB. The first channel starts with 2 MiB, and the nth with 1/n of that. A
//!   window grows up to 4 MiB if the application reads quickly. Each locally opened channel adds its own 8
//!   KiB.
//! - **Replies: about 2 MiB.** Replies are the control messages, such as OPEN_CONFIRMATION and CLOSE, that
//!   the peer's messages trigger. The session stops reading when 1 MiB of replies is queued behind the write
//!   in flight, and ends if that lasts for 30 s.
//! - **Output: twice 256 KiB, plus one DATA message** of at most 16 MiB. Each channel also holds its one
//!   pending write.
//! - **Channels: a few hundred bytes each.** A dropped channel is freed once its last data is sent, even if
//!   the peer never responds to OPEN or CLOSE.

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
    error::panic_message,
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
