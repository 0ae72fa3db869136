//! The `orders` binary.

use std::process::ExitCode;

use qmesh_store::Configured;

fn main() -> ExitCode {
    qmesh::run(|node| node.serve(orders::server(Configured)))
}
