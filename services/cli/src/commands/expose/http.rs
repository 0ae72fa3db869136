//! The flags of `qmesh expose` for an HTTP server.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use qmesh::files;
use qmesh_http::{
    Exposure, ExposureError, Profile, Route, ServerUrl, Statuses, Sticky,
    http::{HeaderName, HeaderValue, header::HOST, uri::Authority},
};
use qmesh_terminal::{exit::Problem, text};
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// The delay between attempts to fetch the OpenAPI document of a server that is starting.
const REFETCH_AFTER: Duration = Duration::from_millis(100);
/// The interval at which the log says that it is still missing.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Maximum size of a file with an OpenAPI document. Those of large APIs have tens of megabytes.
const OPENAPI_FILE_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "HTTP server")]
pub(super) struct HttpArgs {
    /// A path that answers GET with 2xx or 3xx while the server is ready [default: ready while it accepts connections].
    #[arg(long, value_name = "PATH")]
    health: Option<String>,
    /// The statuses that mean ready, such as 200 or 200-299,401 [default: 2xx,3xx].
    #[arg(long, value_name = "STATUSES", requires = "health")]
    health_status: Option<Statuses>,
    /// The Host of the health check and of --openapi [default: the server's address].
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    health_host: Option<HeaderValue>,
    /// Another header for both, such as 'X-Forwarded-Proto: https'. May be repeated.
    #[arg(long, value_name = "HEADER", value_parser = parse_header)]
    health_header: Vec<(HeaderName, HeaderValue)>,
    /// Name some requests for rules, timeouts and metrics: 'order=GET /orders/{id}', or 'admin=/admin/*' for all
    /// methods. May be repeated.
    #[arg(long, value_name = "ROUTE")]
    route: Vec<Route>,
    /// Read routes and their settings from this TOML file.
    #[arg(long, value_name = "FILE")]
    routes: Option<PathBuf>,
    /// Make a route of each operation in the OpenAPI document that the server has at this path, such as /openapi.json.
    /// The node starts once it has that.
    #[arg(long, value_name = "PATH", group = "document")]
    openapi: Option<String>,
    /// The same from a file, in JSON or YAML.
    #[arg(long, value_name = "FILE", group = "document")]
    openapi_file: Option<PathBuf>,
    /// The path that comes before the document's paths [default: that of its `servers`].
    #[arg(long, value_name = "PATH", requires = "document")]
    openapi_base: Option<String>,
    /// The statuses that count as failures, such as 429,5xx,UNAVAILABLE [default: 500,502-504,506-599 and gRPC's
    /// server faults].
    #[arg(long, value_name = "STATUSES")]
    fail_on: Option<Statuses>,
    /// The statuses after which an idempotent request goes to one other instance, or none [default: those that fail,
    /// or none with --sticky].
    #[arg(long, value_name = "STATUSES")]
    retry_on: Option<Statuses>,
    /// Keep a session at one instance: by a cookie that the mesh sets (cookie), or by the hash of cookie:NAME,
    /// header:NAME or the client's address (address).
    #[arg(long, value_name = "BY")]
    sticky: Option<Sticky>,
    /// Replace the Host of all requests [default: the client's].
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    host_header: Option<HeaderValue>,
    /// CA certificate (PEM) for verifying a server with TLS [default: the system's CAs].
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// The name in that server's certificate [default: the host of its address].
    #[arg(long, value_name = "NAME")]
    server_name: Option<String>,
    /// Allow a server without TLS in another container or host, which is reached in plaintext.
    #[arg(long)]
    allow_remote: bool,
}

impl HttpArgs {
    /// The first of these flags that was given.
    pub(super) fn first_given(&self) -> Option<&'static str> {
        let given = [
            ("--allow-remote", self.allow_remote),
            ("--health", self.health.is_some()),
            ("--health-host", self.health_host.is_some()),
            ("--health-header", !self.health_header.is_empty()),
            ("--route", !self.route.is_empty()),
            ("--routes", self.routes.is_some()),
            ("--openapi", self.openapi.is_some()),
            ("--openapi-file", self.openapi_file.is_some()),
            ("--fail-on", self.fail_on.is_some()),
            ("--retry-on", self.retry_on.is_some()),
            ("--sticky", self.sticky.is_some()),
            ("--host-header", self.host_header.is_some()),
            ("--server-ca", self.server_ca.is_some()),
            ("--server-name", self.server_name.is_some()),
        ];
        given.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag))
    }

    pub(super) fn exposure(
        &self,
        url: ServerUrl,
        check_every: Option<Duration>,
    ) -> Result<Exposure, Problem> {
        let host = self.health_host.clone().map(|host| (HOST, host));
        let mut headers = host.into_iter().chain(self.health_header.iter().cloned()).peekable();
        if headers.peek().is_some() && self.health.is_none() && self.openapi.is_none() {
            return Err(
                Problem::usage("--health-host and --health-header need a request").hint("add --health PATH")
            );
        }
        let exposure = Exposure::of(url).allow_remote(self.allow_remote);
        let exposure = self.health.iter().fold(exposure, Exposure::health);
        let exposure = self.health_status.clone().into_iter().fold(exposure, Exposure::health_statuses);
        let exposure = headers.fold(exposure, |exposure, (name, value)| exposure.health_header(name, value));
        let exposure = self.host_header.clone().into_iter().fold(exposure, Exposure::host_header);
        let exposure = self.server_name.iter().fold(exposure, Exposure::server_name);
        let authorities = self.server_ca.as_deref().map(|file| read(file, files::BYTES_MAX)).transpose()?;
        let exposure = authorities.into_iter().fold(exposure, Exposure::server_ca);
        Ok(check_every.into_iter().fold(exposure, Exposure::check_every))
    }

    /// The profile without a [served document](Self::served_document). Flags replace the settings of the file.
    pub(super) fn profile(&self) -> Result<Profile, Problem> {
        let parse = |file: &Path| {
            toml::from_str(&read(file, files::BYTES_MAX)?)
                .map_err(|why| Problem::usage(format!("{}: {why}", text::path(file))))
        };
        let profile = self.routes.as_deref().map_or_else(|| Ok(Profile::new()), parse)?;
        let profile = self.route.iter().cloned().fold(profile, Profile::route);
        let profile = self.fail_on.clone().into_iter().fold(profile, Profile::fail_on);
        let profile = self.retry_on.clone().into_iter().fold(profile, Profile::retry_on);
        let profile = self.sticky.clone().into_iter().fold(profile, Profile::sticky);
        match &self.openapi_file {
            Some(file) => self.with_document(profile, &read(file, OPENAPI_FILE_BYTES_MAX)?),
            None => Ok(profile),
        }
    }

    /// The path at which the server has its OpenAPI document.
    pub(super) fn served_document(&self) -> Option<&str> {
        self.openapi.as_deref()
    }

    pub(super) fn with_document(&self, profile: Profile, document: &str) -> Result<Profile, Problem> {
        let document = parse_document(document)
            .map_err(|why| Problem::usage(format!("the OpenAPI document is neither JSON nor YAML: {why}")))?;
        profile
            .openapi(&document, self.openapi_base.as_deref())
            .map_err(|why| Problem::usage(why.to_string()))
    }
}

/// Gets a document from the server, and waits for as long as that is not ready.
pub(super) async fn fetch(exposure: &Exposure, path: &str) -> anyhow::Result<String> {
    let mut report_at = Instant::now() + REPORT_EVERY;
    loop {
        match exposure.fetch(path).await {
            Ok(document) => return files::decode(&document).context("cannot read the OpenAPI document"),
            Err(ExposureError::NotReady(why)) if report_at <= Instant::now() => {
                report_at = Instant::now() + REPORT_EVERY;
                tracing::warn!(target: "qmesh::cli", why, "the node waits for the server's OpenAPI document");
            }
            Err(ExposureError::NotReady(_)) => {}
            Err(error) => return Err(problem(error).into()),
        }
        sleep(REFETCH_AFTER).await;
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` hands over the error itself")]
pub(super) fn problem(error: ExposureError) -> Problem {
    let problem = Problem::usage(error.to_string());
    match error {
        ExposureError::Remote(_) => {
            problem.hint("run this command on the server's host, use https://, or add --allow-remote")
        }
        ExposureError::NoDocument(_) => problem
            .hint("--openapi takes a path of the server, with --health-host and --health-header; for a file, use --openapi-file"),
        _ => problem,
    }
}

fn read(file: &Path, bytes_max: usize) -> Result<String, Problem> {
    files::read_text(file, bytes_max)
        .map_err(|why| Problem::usage(format!("cannot read {}: {why}", text::path(file))))
}

fn parse_document(text: &str) -> anyhow::Result<Value> {
    if text.trim_start().starts_with('{') {
        return Ok(serde_json::from_str(text)?);
    }
    // YAML has merge keys, and numbers as the keys of responses.
    let mut document: serde_norway::Value = serde_norway::from_str(text)?;
    document.apply_merge()?;
    Ok(serde_json::to_value(document)?)
}

fn parse_host(typed: &str) -> Result<HeaderValue, String> {
    let host = typed.parse::<Authority>().ok().and_then(|_| typed.parse().ok());
    host.ok_or_else(|| "write a host without a scheme, such as shop.example".to_owned())
}

fn parse_header(typed: &str) -> Result<(HeaderName, HeaderValue), String> {
    let value = |text: &str| HeaderValue::from_bytes(text.trim().as_bytes()).ok();
    let header = typed.split_once(':').and_then(|(name, text)| name.parse().ok().zip(value(text)));
    header.ok_or_else(|| "write NAME: VALUE, such as 'X-Forwarded-Proto: https'".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_need_not_be_ascii() {
        assert_eq!(parse_header("City: Zürich").unwrap().1.as_bytes(), "Zürich".as_bytes());
    }
}
