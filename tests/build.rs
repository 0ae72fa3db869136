//! Generates the test contracts that are defined in `.proto` files.

use qmesh_build::{BuildError, Protos};

fn main() -> Result<(), BuildError> {
    Protos::new("proto/old").file("orders.proto").write("old_orders")?;
    Protos::new("proto/new").file("orders.proto").write("new_orders")?;
    Protos::new("proto/shapes")
        .file("depot.proto")
        .file("bare.proto")
        .shared("tests.depot.Depot")
        .exclusive("tests.depot.Depot.Store")
        .write("shapes")
}
