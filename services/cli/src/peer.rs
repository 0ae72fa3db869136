//! Connects a command to a qtalk peer.

use std::{io, path::Path};

use anyhow::Context as _;
use qmesh::files;
use qmesh_qtalk::{Address, Codec, Dialect, Dialer, Handlers, Peer, PeerConfig, Session};
use qmesh_terminal::exit::{Exit, Problem};

/// The peer's codec and dialect, which qtalk does not negotiate.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct PeerFormat {
    /// The codec of a qtalk peer: json or cbor [default: json].
    #[arg(long, value_name = "CODEC")]
    codec: Option<Codec>,
    /// The dialect of a qtalk peer: selector (qtalk-go, qtalk-js) or short (duplex) [default: selector].
    #[arg(long, value_name = "DIALECT")]
    dialect: Option<Dialect>,
}

impl PeerFormat {
    pub(crate) const fn is_given(self) -> bool {
        self.codec.is_some() || self.dialect.is_some()
    }

    /// Creates a `Peer` on this session, with no handlers for incoming calls.
    pub(crate) fn peer(self, session: Session) -> Peer {
        let mut config = PeerConfig::new(self.codec.unwrap_or_default());
        config.dialect = self.dialect;
        Peer::new(session, config, Handlers::new())
    }
}

/// Builds a dialer for `address`. `authorities` is a file with trusted CA certificates, and `token` is a file
/// with a token.
///
/// # Errors
/// A file cannot be read, or does not apply to the address.
pub(crate) fn dialer(
    address: &Address,
    authorities: Option<&Path>,
    token: Option<&Path>,
) -> anyhow::Result<Dialer> {
    let read = |path: &Path| {
        files::read_text(path, files::BYTES_MAX).with_context(|| format!("cannot read {}", path.display()))
    };
    let mut dialer = Dialer::new();
    if *address == Address::Stdio {
        return Err(Problem::usage("cannot dial stdio:").hint("write tcp://HOST:PORT, for example").into());
    }
    if let Some(path) = authorities {
        if !matches!(address, Address::Tls(_) | Address::Wss(..) | Address::Quic(_)) {
            return Err(Problem::usage(format!("{address} has no TLS, so --server-ca does not apply")).into());
        }
        dialer = dialer.authorities(read(path)?);
    }
    if let Some(path) = token {
        if !matches!(address, Address::Ws(..) | Address::Wss(..)) {
            return Err(Problem::usage("--server-token works only with ws:// and wss://").into());
        }
        dialer = dialer.token(read(path)?.trim());
    }
    Ok(dialer)
}

/// Builds the error for a failed connection. The exit code is `exit`, unless the input is invalid, which is a
/// usage error.
pub(crate) fn unreachable(peer: impl std::fmt::Display, error: &io::Error, exit: Exit) -> Problem {
    let what = format!("cannot reach {peer}: {error}");
    if error.kind() == io::ErrorKind::InvalidInput {
        return Problem::usage(what);
    }
    Problem::new(exit, what).hint("start the qtalk program, or correct its address or its command")
}
