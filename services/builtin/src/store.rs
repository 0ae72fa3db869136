//! The stores of [`qmesh_store`], under one path together with the interface of a mailbox's store.
//!
//! A program that needs only durable entities builds faster if it depends on `qmesh-store` itself.

pub use qmesh_store::{
    Configured, DamagedRow, Embedded, Postgres, Verification,
    mailbox::{Applied, Batch, Change, Row, RowKey, Seq, Store, StoreError},
};
