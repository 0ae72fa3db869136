//! Generates the contract for `qmesh-gateway-proto`.

#[cfg(feature = "peers")]
fn main() -> Result<(), qmesh_build::BuildError> {
    qmesh_build::Protos::new("proto").file("bench/v1/mirror.proto").write("mirror")
}

#[cfg(not(feature = "peers"))]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
