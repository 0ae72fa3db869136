//! The file from which the CAs for `wss` servers are reloaded.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use rustls::RootCertStore;

use crate::{files, identity::pem_certificates};

/// A PEM file with CA certificates. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct AuthorityFile {
    path: PathBuf,
    /// The standard library's mutex keeps `WebConfig` unwind safe.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    last_valid: Option<String>,
    is_failing: bool,
}

impl AuthorityFile {
    /// Returns `None` for a pipe, which can be read only once.
    pub(super) fn new(path: PathBuf) -> Option<Self> {
        (path.is_file() || !path.exists()).then(|| Self { path, state: Arc::default() })
    }

    /// Rereads the file, and returns its last valid content.
    pub(super) fn current(&self) -> Option<String> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let read = self.read();
        if let (Err(error), false) = (&read, state.is_failing) {
            let path = self.path.display();
            tracing::warn!(target: "qmesh::transport", %path, %error, "the CAs for wss cannot be reloaded");
        }
        state.is_failing = read.is_err();
        state.last_valid = read.ok().or_else(|| state.last_valid.take());
        state.last_valid.clone()
    }

    fn read(&self) -> io::Result<String> {
        let text = files::read_text(&self.path, files::BYTES_MAX)?;
        match RootCertStore::empty().add_parsable_certificates(pem_certificates(&text)) {
            (1.., 0) => Ok(text),
            _ => Err(io::Error::other("the file must have valid PEM certificates")),
        }
    }
}

impl PartialEq for AuthorityFile {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for AuthorityFile {}
