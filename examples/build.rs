//! Makes the contracts of the examples that begin with a `.proto` file.

fn main() -> Result<(), qmesh_build::BuildError> {
    qmesh_build::Protos::new("proto").file("library/v1/catalog.proto").write("library")
}
