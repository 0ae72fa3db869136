//! The built-in services of qmesh: mailboxes, topics, tunnels, and small services to try a mesh with.
//!
//! Each is an ordinary service that uses only qmesh's public API. Your services can do the same.
//!
//! ```
//! use qmesh::{Authority, MemoryNetwork, prelude::*};
//! use qmesh_services::echo;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let identity = Identity::issued_by(&Authority::ephemeral("example")?);
//! let node = Node::builder("lobby").identity(identity).memory(&MemoryNetwork::new(1));
//! let node = node.serve(echo::server()).start().await?;
//!
//! let echo = node.client::<echo::EchoClient>();
//! assert_eq!(echo.say("hello").await?, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! # Modules, in reading order
//! - [`echo`]: returns what it is sent
//! - [`clock`]: returns the time of its node
//! - [`Stock`]: the services by name, for programs whose users choose the services
//! - [`tunnel`]: reach ordinary TCP and Unix socket servers through a name in the mesh
//! - [`store`]: durable rows in a file or in PostgreSQL, for services that keep state
//! - [`mailbox`]: durable message queues
//! - [`topics`]: publish and subscribe
//! - [`outside`]: authentication of external clients; [`nats`] and [`qight`] are listeners for such clients

pub mod clock;
mod content;
mod drain;
pub mod echo;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod inspection;
pub mod mailbox;
pub mod nats;
pub mod outside;
mod overview;
mod pattern;
mod port;
pub mod qight;
mod rate;
mod stock;
pub mod store;
pub mod topics;
pub mod tunnel;

pub use content::Content;
pub use port::Port;
pub use qmesh_store::{Cron, InvalidCron};
pub use stock::{Stock, UnknownService};
