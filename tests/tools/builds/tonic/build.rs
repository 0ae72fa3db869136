//! Compiles the contract with protoc.

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=cart.proto");
    tonic_prost_build::compile_protos("cart.proto")
}
