//! The contracts of qmesh as Protobuf, OpenAPI, GraphQL and TypeScript.
