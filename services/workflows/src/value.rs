//! The encodings of values and times. What other languages send or read is JSON, and the rest is exact MessagePack.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use qmesh::Codec;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

/// Maximum size of a run's input and output, a signal, and the arguments and result of an operation.
pub(crate) const VALUE_BYTES_MAX: usize = 512 << 10;
/// Maximum length of a run's id, and of the name of an operation or a signal.
pub(crate) const NAME_BYTES_MAX: usize = 256;
/// Maximum nesting of a JSON value. JSON parsers must still accept it within a response.
const JSON_DEPTH_MAX: usize = 100;
/// The latest time, at the end of the year 9999.
const LATEST_MS: u64 = 253_402_300_799_999;

/// A type of a [remote function](crate::remote), whose values are stored as JSON.
pub trait JsonType: Send + Sync + 'static {
    /// The same for equal types, and different for others.
    fn id(&self) -> u64;

    /// Converts a value to the `MessagePack` that the function reads.
    ///
    /// # Errors
    /// The value does not have this type.
    fn read(&self, json: &Value) -> Result<Bytes, String>;
}

/// Checks that a value has some type.
#[derive(Clone)]
pub(crate) enum Fits {
    Rust(fn(&Value) -> Result<(), String>),
    Remote(Arc<dyn JsonType>),
}

impl Fits {
    pub(crate) const ANY: Self = Self::Rust(|_| Ok(()));

    pub(crate) fn of<T: DeserializeOwned>() -> Self {
        Self::Rust(fits::<T>)
    }

    pub(crate) fn check(&self, json: &Value) -> Result<(), String> {
        match self {
            Self::Rust(fits) => fits(json),
            Self::Remote(remote) => remote.read(json).map(drop),
        }
    }

    /// Differs between checks that accept different values.
    pub(crate) fn id(&self) -> u64 {
        match self {
            Self::Rust(fits) => *fits as usize as u64,
            Self::Remote(remote) => remote.id(),
        }
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Bytes, String> {
    Codec::Exact.encode(value).map(Bytes::from).map_err(|why| why.to_string())
}

/// Encodes one of this crate's own types.
pub(crate) fn encode_own(value: &impl Serialize) -> Bytes {
    encode(value).expect("its JSON values have a checked depth")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    Codec::Exact.decode(bytes).map_err(|why| why.to_string())
}

/// Also checks that the value can be stored, and read again.
pub(crate) fn to_json<T: Serialize + DeserializeOwned>(value: &T) -> Result<Value, String> {
    let json = serde_json::to_value(value).map_err(|why| why.to_string());
    let json = json.and_then(|json| fits::<T>(&json).map(|()| json));
    let json = json.map_err(|why| format!("JSON cannot represent it: {why}"))?;
    check_json(&json, VALUE_BYTES_MAX).map(|()| json)
}

pub(crate) fn from_json<T: DeserializeOwned>(json: &Value) -> Result<T, String> {
    T::deserialize(json).map_err(|why| why.to_string())
}

fn fits<T: DeserializeOwned>(json: &Value) -> Result<(), String> {
    from_json::<T>(json).map(drop)
}

pub(crate) fn check_json(json: &Value, bytes_max: usize) -> Result<(), String> {
    fn is_within(json: &Value, depth: usize) -> bool {
        match json {
            Value::Array(items) => depth > 0 && items.iter().all(|it| is_within(it, depth - 1)),
            Value::Object(fields) => depth > 0 && fields.values().all(|it| is_within(it, depth - 1)),
            _ => true,
        }
    }
    if !is_within(json, JSON_DEPTH_MAX) {
        return Err(format!("it is nested more than {JSON_DEPTH_MAX} levels deep"));
    }
    check_size(encode(json)?.len(), bytes_max)
}

pub(crate) fn check_size(bytes: usize, max: usize) -> Result<(), String> {
    let too_large =
        || format!("it has {bytes} bytes, and the limit is {max}; store it elsewhere, and pass its key");
    (bytes <= max).then_some(()).ok_or_else(too_large)
}

pub(crate) fn later(unix_ms: u64, delay: Duration) -> u64 {
    unix_ms.saturating_add(delay.as_millis().try_into().unwrap_or(u64::MAX)).min(LATEST_MS)
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    later(0, time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn system_time(unix_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(unix_ms.min(LATEST_MS))
}
