//! The `stock` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    qmesh::run_with(async |program| {
        let settings = program.settings("stock")?;
        program.start(|node| node.serve(stock::server(settings))).await?;
        program.draining().await;
        Ok(())
    })
}
