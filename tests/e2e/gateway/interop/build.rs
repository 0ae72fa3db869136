//! Generates the contract from the files in Debian's `grpc-proto` package, if it is installed.

use std::path::Path;

const FOLDER: &str = "/usr/share/grpc-proto";
const FILE: &str = "grpc/testing/test.proto";

fn main() -> Result<(), qmesh_build::BuildError> {
    let file = Path::new(FOLDER).join(FILE);
    println!("cargo::rustc-check-cfg=cfg(has_protos)");
    if !file.is_file() {
        // cargo reruns this script while a watched path is missing. It would overlook the installation of the
        // real file, which keeps the old timestamp of its package.
        println!("cargo::rerun-if-changed={}.absent", file.display());
        return Ok(());
    }
    println!("cargo::rerun-if-changed={}", file.display());
    println!("cargo::rustc-cfg=has_protos");
    qmesh_build::Protos::new("proto")
        .file("orca.proto")
        .shared("xds.service.orca.v3.OpenRcaService")
        .write("orca")?;
    qmesh_build::Protos::new(FOLDER).file(FILE).shared("grpc.testing.TestService").write("interop")
}
