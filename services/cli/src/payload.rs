//! Parses and displays message payloads and headers.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use bytes::Bytes;
use qmesh::files;
use qmesh_services::{Content, mailbox::PAYLOAD_BYTES_MAX, topics::Header};
use qmesh_terminal::exit::Problem;
use tokio::task::spawn_blocking;

use crate::parse::paths;

/// The payload and the headers of a message.
#[derive(Debug, clap::Args)]
pub(crate) struct PayloadArgs {
    /// The payload (default: all bytes of standard input).
    #[arg(value_name = "TEXT")]
    text: Option<String>,
    /// Read the payload from this file.
    #[arg(long, value_name = "FILE", conflicts_with = "text", value_parser = paths::parser())]
    file: Option<PathBuf>,
    /// A header, for example tenant=blue. May be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    pub(crate) headers: Vec<Header>,
}

impl PayloadArgs {
    /// Reads the payload.
    ///
    /// # Errors
    /// The file cannot be read, or is too large for any message.
    pub(crate) async fn read(&self) -> anyhow::Result<Bytes> {
        if let Some(text) = self.text.as_ref().filter(|text| *text != "-") {
            return Ok(text.clone().into());
        }
        let file = self.file.clone();
        spawn_blocking(move || read_bytes(file.as_deref())).await?.map(Bytes::from)
    }
}

/// Reads the file, or else standard input.
fn read_bytes(file: Option<&Path>) -> anyhow::Result<Vec<u8>> {
    let read = match file {
        Some(path) => files::read(path, PAYLOAD_BYTES_MAX),
        None => files::read_from(&mut io::stdin(), PAYLOAD_BYTES_MAX),
    };
    match (read, file) {
        (Err(error), _) if error.kind() == ErrorKind::FileTooLarge => {
            Err(Problem::usage("the payload has more than 4 MiB").hint("send it in several messages").into())
        }
        (Err(error), Some(path)) => Err(Problem::usage(format!("{}: {error}", path.display())).into()),
        (read, _) => read.context("the payload cannot be read"),
    }
}

fn parse_header(typed: &str) -> Result<Header, String> {
    let (name, value) =
        typed.split_once(['=', ':']).filter(|(name, _)| !name.trim().is_empty()).ok_or("write NAME=VALUE")?;
    // In HTTP's form, `NAME: VALUE`, the space is not part of the value.
    let value = if typed[name.len()..].starts_with(':') { value.trim_start() } else { value };
    Ok(Header { name: name.trim().to_owned(), value: value.to_owned() })
}

/// Formats a payload on one line.
pub(crate) fn one_line(payload: &Content) -> String {
    match payload {
        Content::Text(text) if text.trim_end().contains(char::is_control) => format!("{text:?}"),
        Content::Text(text) => text.trim_end().to_owned(),
        Content::Base64(text) => format!("base64:{text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_name_ends_at_the_first_separator() {
        for typed in ["url=a=b:c", " url : a=b:c"] {
            assert_eq!(parse_header(typed), Ok(Header { name: "url".to_owned(), value: "a=b:c".to_owned() }));
        }
        assert_eq!(parse_header("a= b ").unwrap().value, " b ");
        qmesh_test_support::seeded::run(&"[ a=:ü]{0,8}", |typed| {
            assert!(parse_header(&typed).is_err() || typed.contains(['=', ':']));
        });
    }
}
