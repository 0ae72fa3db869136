//! The parts that every qmesh listener for external clients shares: authentication, the memory budget and the
//! accept loop.
//!
//! ```
//! use qmesh_ingress::Callers;
//!
//! # fn main() -> Result<(), qmesh_ingress::CallersError> {
//! let callers = Callers::new().tokens("billing 5f1c0e7a9b3d4e2f8a6c")?;
//! let named = callers.name(None, Some("5f1c0e7a9b3d4e2f8a6c")).expect("the token is known");
//! assert_eq!(named.caller.to_string(), "client/billing");
//! assert!(callers.name(None, None).is_err(), "no rule allows callers without proof");
//! # Ok(())
//! # }
//! ```
//!
//! # Modules, in reading order
//! - `callers`: [`Callers`] authenticates a client and gives it a name
//! - `roots`: the root certificates for servers outside the mesh
//! - `disclosure`: [`Disclosure`] decides which error text a client gets
//! - `failures`: the names of outcomes and reasons
//! - `shares`: fair shares of a limited resource
//! - [`budget`]: the memory that a node may hold for external clients
//! - `descriptors`: [`Descriptors`] checks the limit on open files
//! - `headers`: the options of a call, from a client's headers
//! - `replicas`: claims, restricted methods and exact values for the services of replicated data
//! - `http2`: raises the limit of an HTTP/2 connection by its streams and long polls
//! - [`admission`]: the limits on the connections and requests of an HTTP port
//! - `linger`: closes a connection so that a client that is still sending gets the last response
//! - [`open_ended`]: ends long polls and endless streams early in a drain
//! - [`accept`]: the accept loop, with a connection limit, backoff and drain

pub mod accept;
pub mod admission;
pub mod budget;
mod callers;
mod descriptors;
mod disclosure;
#[doc(hidden)]
pub mod failures;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
#[doc(hidden)]
pub mod headers;
mod http2;
mod linger;
pub mod open_ended;
#[doc(hidden)]
pub mod replicas;
mod roots;
mod shares;

pub use callers::{
    Callers, CallersError, Following, JwtIssuer, Lapsed, Named, Unnamed, Validity, check_proof,
};
pub use descriptors::Descriptors;
pub use disclosure::Disclosure;
#[doc(hidden)]
pub use linger::Linger;
#[doc(hidden)]
pub use roots::web_connector;
#[doc(hidden)]
pub use shares::{Share, Shares};

/// The version that the built-in services announce: that of qmesh.
#[doc(hidden)]
pub const BUILT_IN_VERSION: &str = env!("CARGO_PKG_VERSION");
