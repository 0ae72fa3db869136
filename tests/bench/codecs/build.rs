//! Generates the message types to measure.

fn main() -> Result<(), qmesh_build::BuildError> {
    qmesh_build::Protos::new("proto").file("order.proto").write("order")
}
