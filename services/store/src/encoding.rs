//! The encoding of rows and journal records: MessagePack with field names.

use bytes::Bytes;
use qmesh::Codec;
use serde::{Serialize, de::DeserializeOwned};

use crate::mailbox::StoreError;

pub fn encode(value: &impl Serialize) -> Bytes {
    Codec::MessagePack.encode(value).expect("rows serialize as MessagePack").into()
}

pub fn append(value: &impl Serialize, bytes: &mut Vec<u8>) {
    Codec::MessagePack.append(value, bytes).expect("rows serialize as MessagePack");
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    Codec::MessagePack.decode(bytes).map_err(|why| StoreError::new(format!("a row cannot be read: {why}")))
}
