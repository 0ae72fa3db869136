//! The services of a mesh for gRPC, HTTP with JSON, GraphQL and browsers, on one port.
