//! Tunnels between real sockets. The clients and servers do not use qmesh.

mod addresses;
mod by_name;
mod directions;
mod exposers;
mod postgres;
mod scene;
