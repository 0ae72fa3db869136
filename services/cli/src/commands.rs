//! The commands, one per file.

pub(crate) mod ca;
pub(crate) mod call;
pub(crate) mod completions;
pub(crate) mod config;
pub(crate) mod contract;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod expose;
pub(crate) mod forward;
pub(crate) mod gateway;
pub(crate) mod health;
pub(crate) mod import;
pub(crate) mod join;
pub(crate) mod load;
pub(crate) mod mailbox;
pub(crate) mod man;
pub(crate) mod nodes;
pub(crate) mod serve;
pub(crate) mod services;
pub(crate) mod tap;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod trace;
pub(crate) mod tree;
pub(crate) mod why;
