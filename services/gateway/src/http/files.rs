//! Static files, served alongside the services so that a page and its calls can have the same origin.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS},
    uri::PathAndQuery,
};

use crate::http::body::{self, Body};

/// The files, by their paths.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files(BTreeMap<String, File>);

#[derive(Clone, Debug)]
struct File {
    media_type: &'static str,
    content: Bytes,
}

impl Files {
    pub(crate) fn insert(&mut self, path: String, media_type: &'static str, content: Bytes) {
        self.0.insert(path, File { media_type, content });
    }

    /// Rejects files with an invalid path or media type.
    pub(crate) fn validate(&self) -> Result<(), String> {
        for (path, File { media_type, .. }) in &self.0 {
            let is_path =
                path.starts_with('/') && path.parse::<PathAndQuery>().is_ok_and(|read| read.path() == path);
            if !is_path || path.starts_with("/qmesh/") {
                return Err(format!(
                    "`{path}` is not a valid file path: write one such as /index.html, outside of /qmesh/"
                ));
            }
            if !media_type.contains('/')
                || !media_type.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
            {
                return Err(format!("`{media_type}` is not a media type: write one such as text/html"));
            }
        }
        Ok(())
    }

    /// The response, if the request asks for a file.
    pub(crate) fn serve<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let file = self.0.get(request.uri().path())?;
        let content = match *request.method() {
            Method::GET => file.content.clone(),
            Method::HEAD => Bytes::new(),
            _ => return None,
        };
        let mut response = body::typed(StatusCode::OK, file.media_type, body::full(content));
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(X_FRAME_OPTIONS, HeaderValue::from_static("SAMEORIGIN"));
        Some(response)
    }
}
