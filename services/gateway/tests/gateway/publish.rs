//! Tests in which a qtalk peer offers its functions to the mesh, either as a published service or as
//! callbacks.

mod callbacks;
mod calls;
mod harness;
mod killed;
mod lifecycle;
