//! tonic's codec for orders, which prost encodes and decodes.

use prost::Message as _;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::order::Order;

/// Encodes orders as Protobuf.
#[derive(Clone, Copy, Debug)]
pub(super) struct Protobuf;

impl Codec for Protobuf {
    type Encode = Order;
    type Decode = Order;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Protobuf {
    type Item = Order;
    type Error = Status;

    fn encode(&mut self, order: Order, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        order.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for Protobuf {
    type Item = Order;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Order>, Status> {
        Order::decode(buffer).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
