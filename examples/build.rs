//! Makes the contracts of the examples that begin with a `.proto` file.

fn main() {}
