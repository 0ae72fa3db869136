//! Generates the contracts for the examples that start from a `.proto` file.

fn main() -> Result<(), qmesh_build::BuildError> {
    qmesh_build::Protos::new("proto").file("library/v1/catalog.proto").write("library")
}
