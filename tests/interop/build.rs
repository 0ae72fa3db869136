//! Makes the contract from the files of Debian's package `grpc-proto`, if they are installed.

use std::path::Path;

const FOLDER: &str = "/usr/share/grpc-proto";
const FILE: &str = "grpc/testing/test.proto";

fn main() -> Result<(), qmesh_build::BuildError> {
    let file = Path::new(FOLDER).join(FILE);
    // While the file is missing, cargo runs this script at each build. So it notices an installation.
    println!("cargo::rerun-if-changed={}", file.display());
    println!("cargo::rustc-check-cfg=cfg(has_protos)");
    if !file.is_file() {
        return Ok(());
    }
    println!("cargo::rustc-cfg=has_protos");
    qmesh_build::Protos::new("proto")
        .file("orca.proto")
        .shared("xds.service.orca.v3.OpenRcaService")
        .write("orca")?;
    qmesh_build::Protos::new(FOLDER).file(FILE).shared("grpc.testing.TestService").write("interop")
}
