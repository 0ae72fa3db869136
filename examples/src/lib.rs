//! Short examples, in the suggested reading order. To run one: `cargo run --example hello`.
//!
//! - `hello`: a trait, a struct, two nodes, a call by name
//! - `failover`: three nodes serve one service, two of them stop, and no call fails
//! - `canary`: a bad version is aborted and a good one promoted, each in its own process
//! - `supervision`: a service that panics is restarted, until it exceeds the restart limit
//! - `cancellation`: cancelled calls and aborted streams, and how their handlers are notified
//! - `file_copy`: a stream in each direction, a checksum on both sides, and an interrupted copy
//! - `chat`: a room in another process, and a member that stops reading. To try it by hand, use
//!   `-- serve` and `-- join NAME`
//! - `notifications`: messages wait in a mailbox for a receiver that is offline at first
//! - `bank`: durable entities, whose transfers survive a restart and take effect once
//! - `topic_chat`: a chat over topics, with a subscribed mailbox that stores the history
//! - `protobuf`: a contract from a `.proto` file, called in Protobuf and in JSON
//! - `web`: a list that browsers share through a gateway, and that survives `kill -9` of its nodes
//! - `editor`: a shared editor with a list of who is online and a live flag, on replicated data
//! - `incident`: diagnosing a slow service, a deadlock and a network partition with a control client. To try
//!   it by hand, use `-- --stay`

pub mod processes;
