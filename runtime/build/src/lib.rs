//! Turns .proto files into contracts of qmesh, in a build script.
