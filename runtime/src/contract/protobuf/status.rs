//! The encoding of a [`Status`](crate::Status) in the `protobuf` codec.

use prost::Message;

/// `google.rpc.Status`, without its details.
#[derive(Message)]
pub(crate) struct RpcStatus {
    #[prost(uint32, tag = "1")]
    pub(crate) code: u32,
    #[prost(string, tag = "2")]
    pub(crate) message: String,
}
