//! The bound that the compiler names if `.durable(…)` is called for a type that is no [`State`].

use super::definition::State;

/// The same as [`State`]. For a missing method, the compiler prints no advice, but it quotes the next line.
pub trait DerivesSerdeAndDescribe: State {} // Add `#[derive(Serialize, Deserialize, Describe)]`.

impl<S: State> DerivesSerdeAndDescribe for S {}

// This never applies. With only one implementation, the compiler would look into it, and ask for `JsonSchema`.
impl<S: DerivesSerdeAndDescribe> DerivesSerdeAndDescribe for S where NeverCopy<S>: Copy {}

struct NeverCopy<S>(S);
