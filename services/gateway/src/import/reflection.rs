//! Fetches a service's file descriptors through gRPC server reflection.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use http::HeaderMap;
use prost::Message;
use prost_reflect::{DescriptorPool, ServiceDescriptor};
use prost_types::FileDescriptorProto;
use qmesh::{Code, Failure, Receiver, Status};
use tokio::time::timeout;

use super::{ImportError, link::Link};

/// The paths of both reflection versions, which use the same messages.
const REFLECTION_PATHS: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];
/// Timeout for server reflection. After it, the import fails.
const REFLECTION_MAX: Duration = Duration::from_secs(30);
/// Maximum files that describe a service. With more, the import fails.
const IMPORTED_FILES_MAX: usize = 512;
/// Maximum total size of the files that describe a service. Beyond it, the import fails.
const IMPORTED_FILES_BYTES_MAX: usize = 2 << 20;

/// `ServerReflectionRequest`, with one field set.
#[derive(Clone, Message)]
struct ReflectionRequest {
    #[prost(string, optional, tag = "3")]
    file_by_filename: Option<String>,
    #[prost(string, optional, tag = "4")]
    file_containing_symbol: Option<String>,
    #[prost(string, optional, tag = "7")]
    list_services: Option<String>,
}

/// `ServerReflectionResponse`.
#[derive(Clone, Message)]
struct ReflectionResponse {
    #[prost(message, optional, tag = "4")]
    files: Option<Files>,
    #[prost(message, optional, tag = "6")]
    services: Option<Services>,
    #[prost(message, optional, tag = "7")]
    error: Option<ErrorResponse>,
}

/// `FileDescriptorResponse`. A `FileDescriptorSet` has the same bytes.
#[derive(Clone, Message)]
struct Files {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    encoded: Vec<Bytes>,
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
#[derive(Clone, Copy)]
struct Reflection<'a> {
    link: &'a Link,
    path: &'a str,
}

/// The files that a server has sent so far.
#[derive(Default)]
struct FetchedFiles {
    files: BTreeMap<String, Bytes>,
    /// The names of the files that `files` import.
    imports: BTreeSet<String>,
}

/// Fetches a service's descriptor, in a pool with all of its dependencies.
pub(super) async fn find(link: &Link, service: &str) -> Result<ServiceDescriptor, ImportError> {
    let querying = async {
        for path in REFLECTION_PATHS {
            match (Reflection { link, path }).find(service).await {
                Err(ImportError::Refused(Status { code: Code::Unimplemented, .. })) => {}
                found => return found,
            }
        }
        Err(ImportError::NoReflection)
    };
    let timed_out =
        |_elapsed| ImportError::Unreachable("the server's reflection does not answer in time".to_owned());
    timeout(REFLECTION_MAX, querying).await.map_err(timed_out)?
}

impl Reflection<'_> {
    async fn find(self, service: &str) -> Result<ServiceDescriptor, ImportError> {
        let mut fetched = FetchedFiles::default();
        match self
            .query(ReflectionRequest {
                file_containing_symbol: Some(service.to_owned()),
                ..ReflectionRequest::default()
            })
            .await
        {
            Err(ImportError::Refused(Status { code: Code::NotFound, .. })) => {
                return Err(self.unknown_service_error(service).await);
            }
            response => fetched.add(response?)?,
        }
        while let Some(name) = fetched.missing() {
            fetched.add(
                self.query(ReflectionRequest {
                    file_by_filename: Some(name.clone()),
                    ..ReflectionRequest::default()
                })
                .await?,
            )?;
            if !fetched.files.contains_key(&name) {
                return Err(invalid_descriptors(&format!("the server does not send the file {name:?}")));
            }
        }
        let set = Files { encoded: fetched.files.into_values().collect() }.encode_to_vec();
        let pool = DescriptorPool::decode(&set[..]).map_err(|error| invalid_descriptors(&error))?;
        match pool.get_service_by_name(service) {
            Some(found) => Ok(found),
            None => Err(self.unknown_service_error(service).await),
        }
    }

    /// The error for a service that the server does not have.
    async fn unknown_service_error(self, service: &str) -> ImportError {
        match self
            .query(ReflectionRequest { list_services: Some(String::new()), ..ReflectionRequest::default() })
            .await
        {
            Ok(response) => {
                let known = response.services.unwrap_or_default().all.into_iter().map(|service| service.name);
                ImportError::UnknownService { service: service.to_owned(), known: known.collect() }
            }
            Err(error) => error,
        }
    }

    async fn query(self, reflection_request: ReflectionRequest) -> Result<ReflectionResponse, ImportError> {
        let querying = async {
            let reflection_request = Receiver::of([Bytes::from(reflection_request.encode_to_vec())]);
            self.link
                .send(self.link.request(self.path, HeaderMap::new(), reflection_request)?)
                .await?
                .single()
                .await
        };
        let unary_reply = querying
            .await
            .map_err(|failure: Failure| ImportError::Unreachable(failure.detail().to_owned()))?;
        let response = ReflectionResponse::decode(unary_reply.result.map_err(ImportError::Refused)?)
            .map_err(|error| invalid_descriptors(&error))?;
        match response.error {
            Some(ErrorResponse { code, message }) => {
                let code = Code::from_number(code.unsigned_abs()).unwrap_or(Code::Unknown);
                Err(ImportError::Refused(Status::new(code, message)))
            }
            None => Ok(response),
        }
    }
}

impl FetchedFiles {
    fn add(&mut self, response: ReflectionResponse) -> Result<(), ImportError> {
        for encoded in response.files.unwrap_or_default().encoded {
            let bytes: usize = self.files.values().map(Bytes::len).sum();
            if self.files.len() >= IMPORTED_FILES_MAX || bytes + encoded.len() > IMPORTED_FILES_BYTES_MAX {
                let limits = format!(
                    "it has more than {IMPORTED_FILES_MAX} files or {IMPORTED_FILES_BYTES_MAX} bytes"
                );
                return Err(invalid_descriptors(&limits));
            }
            let file =
                FileDescriptorProto::decode(&encoded[..]).map_err(|error| invalid_descriptors(&error))?;
            // Copy, because a slice would keep the whole response alive.
            self.files.insert(file.name().to_owned(), Bytes::copy_from_slice(&encoded));
            self.imports.extend(file.dependency);
        }
        Ok(())
    }

    /// Returns an imported file that the server has not sent yet.
    fn missing(&self) -> Option<String> {
        self.imports.iter().find(|name| !self.files.contains_key(*name)).cloned()
    }
}

fn invalid_descriptors(why: &dyn std::fmt::Display) -> ImportError {
    ImportError::Descriptors(why.to_string())
}
