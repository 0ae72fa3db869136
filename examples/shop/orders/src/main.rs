//! The `orders` binary.

use std::process::ExitCode;

use qmesh_store::Configured;

fn main() -> ExitCode {
    qmesh::run(|node| orders::serve(node, Configured))
}
