//! Checks the documents against the code and against each other.

mod bounds;
mod links;
mod protocol;
