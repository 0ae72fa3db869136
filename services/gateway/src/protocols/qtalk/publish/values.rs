//! Transcodes untyped values between a mesh call's codec and a peer's codec. No value tree is built, so
//! transcoding uses no more memory than its result.

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh::Codec;
use qmesh_qtalk::Codec as PeerCodec;
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::value::RawValue;
use serde_transcode::Transcoder;

use super::method::{ALL_ARGUMENTS, excerpt};

/// The codecs that callers may use.
pub(crate) const CODECS: [Codec; 3] = [Codec::Exact, Codec::MessagePack, Codec::Json];

/// Converts the values of one call at one peer. Its errors explain why a value is invalid.
#[derive(Clone, Copy, Debug)]
pub(super) struct Converter {
    pub(super) mesh: Codec,
    pub(super) peer: PeerCodec,
}

/// Any value, transcoded for a peer: to CBOR if `IS_CBOR`, otherwise to JSON.
struct ForPeer<const IS_CBOR: bool>(Bytes);

/// Any value, transcoded for the mesh: to JSON if `IS_JSON`, otherwise to MessagePack.
struct ForMesh<const IS_JSON: bool>(Vec<u8>);

impl Converter {
    /// Converts the arguments to an array, in the order of `parameters`. `None` means that the method takes
    /// any arguments.
    pub(super) fn arguments(self, parameters: Option<&[String]>, arguments: Bytes) -> Result<Bytes, String> {
        // In MessagePack the arguments are an array already.
        self.for_peer(if self.mesh == Codec::Json { json_array(parameters, &arguments)? } else { arguments })
    }

    /// Converts a caller's value to a frame.
    pub(super) fn for_peer(self, value: Bytes) -> Result<Bytes, String> {
        match (self.mesh, self.peer) {
            (Codec::Json, PeerCodec::Json) => self.peer.check(&value).map(|()| value).map_err(error_text),
            (_, PeerCodec::Json) => {
                self.mesh.decode(&value).map(|ForPeer::<false>(frame)| frame).map_err(error_text)
            }
            (_, PeerCodec::Cbor) => {
                self.mesh.decode(&value).map(|ForPeer::<true>(frame)| frame).map_err(error_text)
            }
        }
    }

    /// Converts a frame to a value for the caller.
    pub(super) fn for_mesh(self, frame: &Bytes) -> Result<Bytes, String> {
        match (self.mesh, self.peer) {
            (Codec::Json, PeerCodec::Json) => {
                self.peer.check(frame).map(|()| frame.slice_ref(frame.trim_ascii()))
            }
            (Codec::Json, PeerCodec::Cbor) => {
                self.peer.decode(frame).map(|ForMesh::<true>(value)| value.into())
            }
            _ => self.peer.decode(frame).map(|ForMesh::<false>(value)| value.into()),
        }
        .map_err(error_text)
    }

    /// Combines a function's return values into one value. Several become an array.
    pub(super) fn answer(self, frames: &[Bytes]) -> Result<Bytes, String> {
        if let [only] = frames {
            return self.for_mesh(only);
        }
        frames.iter().try_for_each(|frame| self.peer.check(frame)).map_err(error_text)?;
        let array = match self.peer {
            PeerCodec::Json => [b"[", &frames.join(&b',')[..], b"]"].concat(),
            // An array of indefinite length.
            PeerCodec::Cbor => [&[0x9f], &frames.concat()[..], &[0xff]].concat(),
        };
        self.for_mesh(&array.into())
    }
}

/// Builds the argument array from JSON: an object keyed by parameter name, or an array.
fn json_array(parameters: Option<&[String]>, arguments: &[u8]) -> Result<Bytes, String> {
    let is_array = arguments.trim_ascii_start().starts_with(b"[");
    let values: Vec<&RawValue> = match parameters {
        None if is_array => return Ok(Bytes::copy_from_slice(arguments)),
        None => return any_arguments(&serde_json::from_slice(arguments).map_err(error_text)?),
        Some(_) if is_array => serde_json::from_slice(arguments).map_err(error_text)?,
        Some(names) => {
            let given: BTreeMap<String, &RawValue> = serde_json::from_slice(arguments).map_err(error_text)?;
            if let Some(unknown) = given.keys().find(|name| !names.contains(name)) {
                return Err(format!(
                    "{:?} is not one of the method's parameters ({})",
                    excerpt(unknown, 64),
                    names.join(", ")
                ));
            }
            let value = |name| given.get(name).copied().ok_or_else(|| format!("`{name}` is missing"));
            names.iter().map(value).collect::<Result<_, _>>()?
        }
    };
    match parameters {
        Some(names) if names.len() != values.len() => Err(format!(
            "the method has the parameters ({}), but got {} arguments",
            names.join(", "),
            values.len()
        )),
        _ => serde_json::to_vec(&values).map(Bytes::from).map_err(error_text),
    }
}

/// Builds the argument array for a method without named parameters. The members of the `given` object are
/// unordered, so at most one member is allowed.
fn any_arguments(given: &BTreeMap<String, &RawValue>) -> Result<Bytes, String> {
    let only = given.first_key_value().map(|(name, value)| (name.as_str(), value.get()));
    match (given.len(), only) {
        (0, _) | (1, Some((ALL_ARGUMENTS, "null"))) => Ok(Bytes::from_static(b"[]")),
        (1, Some((ALL_ARGUMENTS, array))) if array.starts_with('[') => Ok(array.to_owned().into()),
        (1, Some((name, value))) if name != ALL_ARGUMENTS => Ok(format!("[{value}]").into()),
        _ => Err(format!("the peer has not named the parameters, so write {{\"{ALL_ARGUMENTS}\":[…]}}")),
    }
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

// === impl ForPeer, ForMesh ===

impl<'de, const IS_CBOR: bool> Deserialize<'de> for ForPeer<IS_CBOR> {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        let codec = if IS_CBOR { PeerCodec::Cbor } else { PeerCodec::Json };
        codec.encode(&Transcoder::new(value)).map(Self).map_err(D::Error::custom)
    }
}

impl<'de, const IS_JSON: bool> Deserialize<'de> for ForMesh<IS_JSON> {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        // Write plain MessagePack for `Codec::Exact` too, which can read it. The `Exact` encoder serializes
        // some elements twice, which a transcoder cannot do.
        let codec = if IS_JSON { Codec::Json } else { Codec::MessagePack };
        codec.encode(&Transcoder::new(value)).map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_in_json_become_an_array_in_the_order_of_the_parameters() {
        let names = ["b".to_owned(), "a".to_owned()];
        let wide = "340282366920938463463374607431768211455";
        let array = |names, json: &str| json_array(names, json.as_bytes());
        assert_eq!(
            array(Some(&names), &format!(r#"{{"a":{wide},"b":null}}"#)).unwrap(),
            format!("[null,{wide}]")
        );
        assert_eq!(array(Some(&names), "[1,2]").unwrap(), "[1,2]");
        for (json, any) in
            [("{}", "[]"), (r#"{"args":[1,2]}"#, "[1,2]"), (r#"{"a":[1]}"#, "[[1]]"), ("[3]", "[3]")]
        {
            assert_eq!(array(None, json).unwrap(), any);
        }
        for invalid in [r#"{"a":1}"#, r#"{"a":1,"b":2,"c":3}"#, "[1]", "7", ""] {
            assert!(array(Some(&names), invalid).is_err(), "{invalid}");
        }
        for invalid in [r#"{"a":1,"b":2}"#, r#"{"args":1}"#, "7"] {
            assert!(array(None, invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_deeply_nested_value_does_not_overflow_the_stack() {
        let deep = Bytes::from([vec![0x91; 1000], vec![1]].concat());
        for peer in [PeerCodec::Json, PeerCodec::Cbor] {
            assert!(Converter { mesh: Codec::Exact, peer }.for_peer(deep.clone()).unwrap().len() > 1000);
        }
    }
}
