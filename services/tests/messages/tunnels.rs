//! Tunnels between real sockets: clients and servers here know nothing of qmesh.

mod by_name;
mod directions;
mod exposers;
mod postgres;
mod scene;
mod telling;
