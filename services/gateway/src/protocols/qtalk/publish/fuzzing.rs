//! The fuzz target for published methods and their value conversions.

use bytes::Bytes;
use qmesh_qtalk::Codec as PeerCodec;
use serde::de::IgnoredAny;

use super::{
    PeerMethod,
    values::{CODECS, Converter},
};

/// Reads the bytes as a method, as the arguments of a caller, and as the return values of a peer.
///
/// # Panics
/// A conversion produced bytes that its codec cannot decode.
pub fn gateway_publish(bytes: &[u8]) {
    if let Ok(text) = str::from_utf8(bytes) {
        drop(text.parse::<PeerMethod>());
        drop(PeerMethod::from_json(text).and_then(|method| method.check()));
    }
    let bytes = Bytes::copy_from_slice(bytes);
    for mesh in CODECS {
        for peer in [PeerCodec::Json, PeerCodec::Cbor] {
            let converter = Converter { mesh, peer };
            drop(converter.arguments(None, bytes.clone()));
            drop(converter.arguments(Some(&["a".to_owned()]), bytes.clone()));
            if let Ok(value) = converter.answer(&[bytes.clone(), bytes.clone()]) {
                assert_eq!(mesh.decode::<Vec<IgnoredAny>>(&value).map(|values| values.len()).ok(), Some(2));
            }
        }
    }
}
