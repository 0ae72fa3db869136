//! Code that several examples share. The README of this folder lists the examples.

pub mod processes;
