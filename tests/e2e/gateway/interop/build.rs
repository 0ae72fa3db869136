//! Generates the contract from the files in Debian's `grpc-proto` package, if it is installed.

use std::path::Path;

const FOLDER: &str = "/usr/share/grpc-proto";
const FILE: &str = "grpc/testing/test.proto";

fn main() -> Result<(), qmesh_build::BuildError> {
    let file = Path::new(FOLDER).join(FILE);
    // While the file is missing, cargo reruns this script on every build, so a later installation is noticed.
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
