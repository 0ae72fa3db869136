//! The kinds of callers, and sets of them.

use std::{
    fmt,
    ops::{BitOr, Sub},
};

use serde::Serialize;

/// A kind of caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Client {
    /// The client that the service macro generates.
    Rust,
    /// gRPC, gRPC-Web and Connect, with binary messages.
    Grpc,
    /// HTTP with JSON.
    Json,
    /// GraphQL.
    GraphQl,
    /// The browser's client.
    TypeScript,
}

/// A set of `Client` kinds, with one bit per kind.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Clients(u8);

// === impl Client ===

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rust => "Rust",
            Self::Grpc => "gRPC",
            Self::Json => "JSON",
            Self::GraphQl => "GraphQL",
            Self::TypeScript => "TypeScript",
        })
    }
}

// === impl Clients ===

impl Clients {
    pub(super) const NONE: Self = Self(0);
    pub(super) const RUST: Self = Self::only(Client::Rust);
    pub(super) const GRPC: Self = Self::only(Client::Grpc);
    pub(super) const JSON: Self = Self::only(Client::Json);
    pub(super) const GRAPHQL: Self = Self::only(Client::GraphQl);
    pub(super) const TYPESCRIPT: Self = Self::only(Client::TypeScript);
    pub(super) const EXTERNAL: Self =
        Self(Self::GRPC.0 | Self::JSON.0 | Self::GRAPHQL.0 | Self::TYPESCRIPT.0);
    pub(super) const ALL: Self = Self(Self::EXTERNAL.0 | Self::RUST.0);

    const fn only(client: Client) -> Self {
        Self(1 << client as u8)
    }

    /// Returns this set if the condition holds, and the empty set otherwise.
    pub(super) const fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::NONE }
    }

    /// Whether this set contains every kind in `others`.
    pub(super) const fn has(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }

    pub(super) fn list(self) -> Vec<Client> {
        let all = [Client::Rust, Client::Grpc, Client::Json, Client::GraphQl, Client::TypeScript];
        all.into_iter().filter(|client| self.has(Self::only(*client))).collect()
    }
}

impl BitOr for Clients {
    type Output = Self;

    fn bitor(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }
}

impl Sub for Clients {
    type Output = Self;

    fn sub(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }
}
