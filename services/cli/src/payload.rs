//! Parses and displays message payloads and headers.

use std::path::PathBuf;

use anyhow::Context as _;
use bytes::Bytes;
use qmesh_services::{Content, topics::Header};
use qmesh_terminal::exit::Problem;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::parse::paths;

/// Maximum payload size. One extra byte is read to detect an oversized payload.
const PAYLOAD_BYTES_MAX: u64 = qmesh_services::mailbox::PAYLOAD_BYTES_MAX as u64;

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
        match (&self.text, &self.file) {
            (Some(text), _) if text != "-" => Ok(text.clone().into()),
            (_, Some(path)) => {
                let file = tokio::fs::File::open(path).await;
                read_all(file.map_err(|error| Problem::usage(format!("{}: {error}", path.display())))?).await
            }
            _ => read_all(tokio::io::stdin()).await,
        }
    }
}

async fn read_all(from: impl AsyncRead + Unpin) -> anyhow::Result<Bytes> {
    let mut bytes = Vec::new();
    from.take(PAYLOAD_BYTES_MAX + 1).read_to_end(&mut bytes).await.context("the payload cannot be read")?;
    if bytes.len() as u64 > PAYLOAD_BYTES_MAX {
        return Err(Problem::usage("the payload has more than 4 MiB")
            .hint("send it in several messages")
            .into());
    }
    Ok(bytes.into())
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
