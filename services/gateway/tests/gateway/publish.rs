//! The functions of qtalk peers as services and callbacks of the mesh.

mod callbacks;
mod calls;
mod harness;
mod killed;
mod lifecycle;
