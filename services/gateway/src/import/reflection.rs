//! Fetches the files that describe a server's services through gRPC server reflection.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use http::HeaderMap;
use prost::{Message, Oneof};
use qmesh::{Code, Failure, Receiver, Status};
use tokio::time::timeout;

use super::{
    ImportError,
    descriptors::{FileSet, Files, IMPORTED_FILES_MAX, Selection},
    link::{Link, RequestKind},
};

/// The paths of both reflection versions, which use the same messages.
const REFLECTION_PATHS: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];
/// Timeout for server reflection. After it, the import fails.
const REFLECTION_MAX: Duration = Duration::from_secs(30);
/// The packages of the services that gRPC libraries add to a server. They are imported only by name.
const INFRASTRUCTURE: [&str; 3] = ["grpc.channelz.", "grpc.health.", "grpc.reflection."];

/// The field that is set in a `ServerReflectionRequest`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Oneof)]
enum Query {
    #[prost(string, tag = "3")]
    File(String),
    #[prost(string, tag = "4")]
    Symbol(String),
    #[prost(string, tag = "7")]
    Services(String),
}

/// `ServerReflectionRequest`.
#[derive(Clone, Message)]
struct ReflectionRequest {
    #[prost(oneof = "Query", tags = "3, 4, 7")]
    query: Option<Query>,
}

/// `ServerReflectionResponse`.
#[derive(Clone, Message)]
struct ReflectionResponse {
    #[prost(message, optional, tag = "4")]
    files: Option<FileSet>,
    #[prost(message, optional, tag = "6")]
    services: Option<Services>,
    #[prost(message, optional, tag = "7")]
    error: Option<ErrorResponse>,
}

/// `ListServiceResponse`.
#[derive(Clone, Message)]
struct Services {
    #[prost(message, repeated, tag = "1")]
    all: Vec<ServiceName>,
}

#[derive(Clone, Message)]
struct ServiceName {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Clone, Message)]
struct ErrorResponse {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

/// A client for one version of the server's reflection service.
struct Reflection<'a> {
    link: &'a Link,
    path: &'a str,
    files: Files,
    /// The files and symbols requested so far. None is requested twice.
    requested: BTreeSet<Query>,
}

/// Fetches the files of the selected services. An empty selection is filled with all services of the server.
pub(super) async fn fetch(link: &Link, selection: &mut Selection) -> Result<Files, ImportError> {
    let querying = async {
        for path in REFLECTION_PATHS {
            let reflection = Reflection { link, path, files: Files::default(), requested: BTreeSet::new() };
            match reflection.fetch(selection).await {
                Err(ImportError::Refused(Status { code: Code::Unimplemented, .. })) => {}
                found => return found,
            }
        }
        Err(ImportError::NoReflection)
    };
    let timed_out =
        |_elapsed| ImportError::Unreachable("the server's reflection does not answer in time".to_owned());
    timeout(REFLECTION_MAX, Box::pin(querying)).await.map_err(timed_out)?
}

/// Whether a service belongs to the application, rather than to its gRPC library.
pub(super) fn is_application(service: &str) -> bool {
    !INFRASTRUCTURE.iter().any(|package| service.starts_with(package))
}

/// Sends one message, and returns the single reply.
pub(super) async fn call(link: &Link, path: &str, message: Bytes) -> Result<Bytes, ImportError> {
    let calling = async {
        link.send(RequestKind::Streaming, link.request(path, HeaderMap::new(), Receiver::of([message]))?)
            .await?
            .single()
            .await
    };
    let reply =
        calling.await.map_err(|failure: Failure| ImportError::Unreachable(failure.detail().to_owned()))?;
    reply.result.map_err(ImportError::Refused)
}

impl Reflection<'_> {
    async fn fetch(mut self, selection: &mut Selection) -> Result<Files, ImportError> {
        if selection.services.is_empty() {
            selection.services = self.list().await?.into_iter().filter(|name| is_application(name)).collect();
        }
        for service in &selection.services {
            self.request(Query::Symbol(service.clone())).await?;
            if !self.files.has_service(service) {
                let known = self.list().await?;
                return Err(if known.contains(service) {
                    ImportError::Descriptors(format!("the server lists {service}, but sends no file for it"))
                } else {
                    ImportError::UnknownService { service: service.clone(), known }
                });
            }
        }
        for name in &selection.any_types {
            self.request(Query::Symbol(name.clone())).await?;
        }
        self.complete().await?;
        if self.files.uses_any()
            && let Err(error) = self.fetch_other_services().await
        {
            tracing::warn!(
                target: "qmesh::import", %error,
                "some files are not available for `Any` payloads"
            );
        }
        Ok(self.files)
    }

    /// Fetches the files of all services, because reflection cannot list a server's files or types.
    async fn fetch_other_services(&mut self) -> Result<(), ImportError> {
        for service in self.list().await?.into_iter().filter(|name| is_application(name)) {
            self.request(Query::Symbol(service)).await?;
        }
        self.complete().await
    }

    /// Requests all missing imports, and then the missing types, whose file may be known by another name.
    async fn complete(&mut self) -> Result<(), ImportError> {
        loop {
            let is_new = |query: &Query| !self.requested.contains(query);
            let mut queries: Vec<_> =
                self.files.missing_imports().into_iter().map(Query::File).filter(is_new).collect();
            if queries.is_empty() {
                queries = self.files.missing_types().into_iter().map(Query::Symbol).filter(is_new).collect();
            }
            if queries.is_empty() {
                return Ok(());
            }
            for query in queries {
                self.request(query).await?;
            }
        }
    }

    /// Requests a file, and adds the files in the response. The server need not have the file.
    async fn request(&mut self, query: Query) -> Result<(), ImportError> {
        if self.requested.len() >= 2 * IMPORTED_FILES_MAX {
            return Err(ImportError::Descriptors("the files refer to too many other files".to_owned()));
        }
        if !self.requested.insert(query.clone()) {
            return Ok(());
        }
        match self.query(query).await {
            // Servers differ in whether they report this in the response or as the status of the call.
            Err(ImportError::Refused(Status { code: Code::NotFound, .. })) => {}
            response => {
                for file in &response?.files.unwrap_or_default().files {
                    self.files.add(file)?;
                }
            }
        }
        Ok(())
    }

    /// The full names of the server's services.
    async fn list(&self) -> Result<Vec<String>, ImportError> {
        let services = self.query(Query::Services(String::new())).await?.services.unwrap_or_default();
        let names: BTreeSet<_> = services.all.into_iter().map(|service| service.name).collect();
        Ok(names.into_iter().collect())
    }

    async fn query(&self, query: Query) -> Result<ReflectionResponse, ImportError> {
        let request = ReflectionRequest { query: Some(query) }.encode_to_vec();
        let response = ReflectionResponse::decode(call(self.link, self.path, request.into()).await?)
            .map_err(|error| ImportError::Descriptors(error.to_string()))?;
        match response.error {
            Some(ErrorResponse { code, message }) => {
                let code = Code::from_number(code.unsigned_abs()).unwrap_or(Code::Unknown);
                Err(ImportError::Refused(Status::new(code, message)))
            }
            None => Ok(response),
        }
    }
}
