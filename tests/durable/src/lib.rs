//! The services and stores that the tests and benchmarks of durable entities share.

#[path = "../../../examples/bank/account.rs"]
pub mod account;
pub mod broken;
pub mod orders;
pub mod services;
pub mod teller;
