//! The functions of qtalk peers as services and callbacks of the mesh.

mod callbacks;
mod calls;
mod killed;
mod lives;
mod stage;
