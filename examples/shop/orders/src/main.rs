//! The `orders` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    qmesh::run_with(async |program| {
        let settings = program.settings("orders")?;
        program.start(|node| node.serve(orders::server(settings))).await?;
        program.draining().await;
        Ok(())
    })
}
