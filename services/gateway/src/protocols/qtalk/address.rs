//! A listener's address, including the settings that qtalk cannot negotiate.

use std::{fmt, str::FromStr};

use qmesh_qtalk::{Address, AddressError, Codec};

/// The address and settings of a qtalk listener, such as `tcp://127.0.0.1:7000?codec=cbor`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenAddress {
    /// The address that peers connect to.
    pub address: Address,
    /// `codec=json` or `codec=cbor`. Default: JSON.
    pub codec: Codec,
    /// With `bytes=frames`, byte streams are framed like other streams, so that a peer can detect their
    /// failure. Default: `bytes=raw`.
    pub frames_bytes: bool,
    /// With `as=NAME`, this listener admits peers without credentials as `client/NAME`. Default: the rule of
    /// the gateway's [`Callers`](crate::Callers).
    pub peer_name: Option<String>,
}

/// An error from parsing a [`ListenAddress`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenAddressError {
    /// The part before the `?` is not a valid address.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// A setting after the `?` is invalid.
    #[error(
        "`{0}` is not a listener setting: write codec=json, codec=cbor, bytes=raw, bytes=frames, or as=NAME with up to 63 of a-z, 0-9, `-`, `_` and `.`"
    )]
    Setting(String),
}

// === impl ListenAddress ===

impl From<Address> for ListenAddress {
    fn from(address: Address) -> Self {
        Self { address, codec: Codec::Json, frames_bytes: false, peer_name: None }
    }
}

impl FromStr for ListenAddress {
    type Err = ListenAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (address, settings) = text.split_once('?').unwrap_or((text, ""));
        let mut parsed = Self::from(address.parse::<Address>()?);
        for setting in settings.split_terminator('&') {
            match setting {
                "codec=json" => parsed.codec = Codec::Json,
                "codec=cbor" => parsed.codec = Codec::Cbor,
                "bytes=raw" => parsed.frames_bytes = false,
                "bytes=frames" => parsed.frames_bytes = true,
                _ => {
                    let name = setting.strip_prefix("as=").map(|name| name.trim_start_matches("client/"));
                    // `Caller::outside` returns `None` if the name is not valid for an external client.
                    let name = name.filter(|name| qmesh::Caller::outside(name).is_some());
                    parsed.peer_name =
                        Some(name.ok_or_else(|| ListenAddressError::Setting(setting.to_owned()))?.to_owned());
                }
            }
        }
        Ok(parsed)
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = [
            (self.codec == Codec::Cbor).then(|| "codec=cbor".to_owned()),
            self.frames_bytes.then(|| "bytes=frames".to_owned()),
            self.peer_name.as_ref().map(|name| format!("as={name}")),
        ];
        let settings = settings.into_iter().flatten().collect::<Vec<_>>().join("&");
        write!(f, "{}{}{settings}", self.address, if settings.is_empty() { "" } else { "?" })
    }
}
