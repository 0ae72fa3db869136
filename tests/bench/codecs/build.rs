//! Makes the types of the messages that are measured.

fn main() -> Result<(), qmesh_build::BuildError> {
    qmesh_build::Protos::new("proto").file("order.proto").write("order")
}
