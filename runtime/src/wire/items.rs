//! Streams on a channel: the sender encodes their items, the receiver decodes them.
//!
//! ```text
//! Receiver --encoding--> frames --sending--> channel --receiving--> runs of frames --decoding--> Receiver
//! ```
//!
//! All ready items are sent in one write, and all items of one read are passed to the application together,
//! still encoded. If the application stops receiving, the sender runs out of [credit](super::credit).

mod decoding;
mod encoding;
mod metering;
mod reading;
mod receiving;
mod sending;
mod trailers;
pub(crate) mod verbatim;

pub(crate) use self::{
    decoding::{Incoming, incoming},
    encoding::{ItemFrames, Outgoing, outgoing},
    metering::{ReadReporter, RemoteUpload},
    reading::StreamReader,
    receiving::{expect_end, failure_in, receive},
    sending::{Throttle, send},
    trailers::WithTrailers,
};
pub(super) use self::{
    receiving::{IncomingEnd, take_items},
    sending::stopped_reading,
};
