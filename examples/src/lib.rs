//! Short examples, in the order to read them. To run one:
//! `cargo run --example hello`.
//!
//! - `hello`: a trait, a struct, two nodes, a call by name
//! - `failover`: three nodes serve, two of them go away, and no call fails
//! - `supervision`: a service that panics, is restarted, and is given up after too many panics
//! - `cancellation`: cancelled calls and broken streams, and how their handlers learn of it
//! - `file_copy`: a stream in each direction, a checksum on both sides, and a copy that breaks off
//! - `chat`: a room in another process, and a member that stops reading. To try it by hand, use
//!   `-- serve` and `-- join NAME`
//! - `notifications`: messages wait in a mailbox for a receiver that is offline at first
//! - `topic_chat`: a chat over topics, and a mailbox that subscribes and keeps its history
//! - `protobuf`: a contract from a `.proto` file, called in Protobuf and in JSON
//! - `web`: a list that browsers share through a gateway, and that survives `kill -9` of its nodes
//! - `incident`: a slow service, two services that wait for each other, and a pulled cable, and how
//!   a guest finds each of them. To try it by hand, use `-- --stay`
