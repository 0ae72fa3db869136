//! Command-line flags for the gateway.

pub(crate) mod callers;

use std::{
    fmt::Display,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use qmesh::{
    __cli::parse::{durations, paths},
    Node, NodeRef, ProgramError, Rules, files,
    server::RuleError,
};
use qmesh_qtalk::Address;
use qmesh_schema::{LOCK_FILE_BYTES_MAX, Lock};

use self::callers::CallerArgs;
use crate::{
    dispatch::limits::Limits,
    gateway::Gateway,
    port::{PortAddress, Ports},
    protocols::qtalk::ListenAddress,
};

/// The default file of Protobuf field numbers.
const LOCK_FILE: &str = "contracts.lock";

/// Command-line flags that enable and configure a gateway.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Gateway")]
pub struct GatewayArgs {
    /// Serve the mesh's services over gRPC, HTTP with JSON, GraphQL and WebSocket: PORT on 127.0.0.1, or
    /// IP:PORT. The port uses TLS, and also accepts plaintext from this host.
    #[arg(long, env = "QMESH_GATEWAY", value_name = "ADDRESS", value_parser = parse_address)]
    pub gateway: Option<SocketAddr>,
    /// Allow calls through the gateway: 'shop.Cart/*' for every authenticated caller,
    /// 'client/billing=shop.Cart/total' for one. May be repeated (default: what the rules of --authorize
    /// allow).
    #[arg(long, env = "QMESH_GATEWAY_ALLOW", value_name = "[CALLERS=]CALLS", value_delimiter = ',')]
    gateway_allow: Vec<String>,
    /// Publish an HTTP service: 'orders' at /orders, 'orders=/api' at another prefix, or 'orders=shop.example' for
    /// every path of that host. Requests also need a rule, such as 'orders/get'. May be repeated.
    // `QMESH_GATEWAY_HTTP` belongs to programs that have the setting `gateway.http`, as the shop example does.
    #[arg(long, env = "QMESH_GATEWAY_HTTP_SERVICES", value_name = "NAME[=PLACE]", value_delimiter = ',')]
    gateway_http: Vec<String>,
    /// The gateway's certificate, as PEM (default: the node's, which browsers reject). A renewed file applies
    /// within seconds.
    #[arg(long, env = "QMESH_GATEWAY_CERT", value_name = "FILE", value_parser = paths::parser())]
    gateway_cert: Option<PathBuf>,
    /// The private key of that certificate, as PEM (default: the file of the certificate).
    #[arg(long, env = "QMESH_GATEWAY_KEY", value_name = "FILE", value_parser = paths::parser())]
    #[arg(requires = "gateway_cert")]
    gateway_key: Option<PathBuf>,
    /// Let the pages of this origin use the gateway (CORS), for example `https://shop.example`. May be
    /// repeated.
    #[arg(long, env = "QMESH_GATEWAY_ORIGIN", value_name = "ORIGIN", value_delimiter = ',')]
    gateway_origin: Vec<String>,
    /// Accept plaintext requests for this host name, for a proxy on this host. May be repeated.
    #[arg(long, env = "QMESH_GATEWAY_HOST", value_name = "HOST", value_delimiter = ',')]
    gateway_host: Vec<String>,
    /// Believe the X-Forwarded-* headers that a proxy at this address sends for a published HTTP service: an IP
    /// address, or a network such as 10.0.0.0/8. May be repeated.
    #[arg(long, env = "QMESH_GATEWAY_TRUSTED_PROXY", value_name = "ADDRESS", value_delimiter = ',')]
    gateway_trusted_proxy: Vec<String>,
    /// How long an HTTP connection stays open between requests (default: 620s). It must exceed the idle
    /// timeout of a load balancer in front.
    #[arg(long, env = "QMESH_GATEWAY_IDLE", value_name = "DURATION")]
    #[arg(value_parser = durations::parse_nonzero_seconds)]
    gateway_idle: Option<Duration>,
    /// The file of Protobuf field numbers (default: contracts.lock, if it exists).
    #[arg(long, env = "QMESH_GATEWAY_CONTRACTS", value_name = "FILE", value_parser = paths::parser())]
    gateway_contracts: Option<PathBuf>,
    /// Serve the mesh's services to qtalk peers: tcp://, tls://, ws://, wss:// or quic:// with HOST:PORT,
    /// unix:///PATH, or stdio:. Add ?codec=cbor for CBOR, and ?as=NAME to admit peers without credentials as
    /// client/NAME. May be repeated. The --gateway-… flags apply.
    #[arg(long, env = "QMESH_QTALK", value_name = "ADDRESS", value_delimiter = ',')]
    qtalk: Vec<ListenAddress>,
    /// Let qtalk peers publish services under these names: 'tools.*' for every authenticated peer,
    /// 'client/ci=tools.*' for one. May be repeated (default: none).
    #[arg(long, env = "QMESH_QTALK_PUBLISH", value_name = "[CALLERS=]NAMES", value_delimiter = ',')]
    #[arg(requires = "qtalk")]
    qtalk_publish: Vec<String>,
    /// Serve the mesh's services to Go programs that use GopherPipe: PORT on 127.0.0.1, or IP:PORT. The port
    /// uses TLS, and also accepts plaintext from this host. The --gateway-… flags apply.
    #[arg(long, env = "QMESH_GOPHERPIPE", value_name = "ADDRESS[?as=NAME]", value_parser = parse_gopherpipe)]
    gopherpipe: Option<PortAddress>,
    /// Authentication flags.
    #[command(flatten)]
    pub callers: CallerArgs,
}

/// Parses `PORT` (on 127.0.0.1) or `IP:PORT`.
///
/// # Errors
/// The string has neither form.
pub fn parse_address(input: &str) -> Result<SocketAddr, String> {
    let port = input.strip_prefix("localhost:").unwrap_or(input).parse::<u16>();
    let address = port.map(|port| (Ipv4Addr::LOCALHOST, port).into()).or_else(|_no_port| input.parse());
    address.map_err(|_no_address| "write a port, or IP:PORT".to_owned())
}

fn file_error(path: &Path, why: impl Display) -> ProgramError {
    ProgramError::usage(format!("{}: {why}", path.display()))
}

impl GatewayArgs {
    /// Returns the addresses that the flags specify.
    #[must_use]
    pub fn addresses(&self) -> Vec<PortAddress> {
        let qtalk = self.qtalk.iter().cloned().map(PortAddress::Qtalk);
        self.gateway.map(PortAddress::Http).into_iter().chain(qtalk).chain(self.gopherpipe.clone()).collect()
    }

    /// Opens the gateway, if the flags specify a port. With `trusts_loopback`, callers on this host need no
    /// credentials. On failure, shuts the node down so that its peers do not declare it dead.
    ///
    /// # Errors
    /// A flag or a file is wrong, no rule allows anything, or the port cannot be opened.
    pub async fn open(&self, node: &Node, trusts_loopback: bool) -> Result<Option<Ports>, ProgramError> {
        let opened = Box::pin(self.listen(node.into(), trusts_loopback)).await;
        if opened.is_err() {
            node.shutdown().await;
        }
        opened
    }

    async fn listen(&self, node: NodeRef, trusts_loopback: bool) -> Result<Option<Ports>, ProgramError> {
        let addresses = self.addresses();
        if addresses.is_empty() {
            return self.reject_flags_without_port().map(|()| None);
        }
        self.check_qtalk(trusts_loopback)?;
        let mut limits = Limits { keep_alive_time: self.gateway_idle, ..Limits::default() };
        limits.message_bytes_max = limits.message_bytes_max.max(node.limits().message_bytes_max);
        let mut gateway = Gateway::new(self.callers.read()?).contracts(self.read_lock_file()?).limits(limits);
        if !self.gateway_allow.is_empty() {
            gateway = gateway.authorize_by(parse_rules("--gateway-allow", &self.gateway_allow)?);
        } else if !trusts_loopback && !node.has_rules() && self.qtalk_publish.is_empty() {
            let hint = "name the calls: --gateway-allow 'shop.Cart/*', or '*' for all\nor give the node rules: --authorize FILE";
            return Err(ProgramError::usage("no rule allows a call through the gateway").hint(hint));
        }
        if trusts_loopback {
            if self.callers.without_proof.is_some() {
                let what = "this command admits callers without credentials only from this host, as client/anonymous";
                return Err(
                    ProgramError::usage(what).hint("leave out --without-proof, or run `qmesh gateway`")
                );
            }
            gateway = gateway.trust_loopback();
        } else if self.callers.need_certificates() && !addresses.iter().any(PortAddress::has_default_identity)
        {
            tracing::warn!(target: "qmesh::gateway", "only callers with a certificate of the mesh are accepted; see --tokens and --without-proof");
        }
        if let Some(chain) = &self.gateway_cert {
            gateway = gateway.tls_files(chain, self.gateway_key.as_ref().unwrap_or(chain));
        }
        let gateway =
            self.gateway_origin.iter().map(|origin| origin.trim()).fold(gateway, Gateway::allow_origin);
        let gateway = self.gateway_host.iter().map(|host| host.trim()).fold(gateway, Gateway::allow_host);
        let gateway =
            self.gateway_trusted_proxy.iter().map(|it| it.trim()).fold(gateway, Gateway::trust_proxy);
        let gateway = self.gateway_http.iter().fold(gateway, |gateway, value| match value.split_once('=') {
            Some((service, place)) => gateway.publish_http(service.trim(), place.trim()),
            None => gateway.publish_http(value.trim(), format!("/{}", value.trim())),
        });
        let ports = self.allow_publishing(gateway)?.open(node, addresses).await;
        ports.map(Some).map_err(|why| {
            let hint = if why.kind() == std::io::ErrorKind::AddrInUse { "; name another port" } else { "" };
            ProgramError::usage(format!("the gateway cannot be opened: {why}{hint}"))
        })
    }

    /// Rejects a second `stdio:` listener, and any listener at which no peer could authenticate.
    fn check_qtalk(&self, trusts_loopback: bool) -> Result<(), ProgramError> {
        if self.qtalk.iter().filter(|settings| settings.address == Address::Stdio).count() > 1 {
            return Err(ProgramError::usage("--qtalk stdio: is given twice").hint("leave one out"));
        }
        let admits_no_peer = |settings: &&ListenAddress| match settings.address {
            _ if settings.peer_name.is_some() => false,
            Address::Ws(..) => self.callers.need_certificates(),
            // `carries_proof`: whether a peer can present a certificate or a token at this address.
            _ => !settings.carries_proof() && self.callers.without_proof.is_none(),
        };
        let Some(unusable) = self.qtalk.iter().find(admits_no_peer).filter(|_| !trusts_loopback) else {
            return Ok(());
        };
        let hint = "admit its peers as client/NAME: append ?as=NAME to the address, or use --without-proof NAME for all ports\n\
                    or listen where peers can authenticate: a certificate at tls:// and quic://, --tokens at ws://";
        Err(ProgramError::usage(format!("no qtalk peer could authenticate at {}", unusable.address))
            .hint(hint))
    }

    fn allow_publishing(&self, gateway: Gateway) -> Result<Gateway, ProgramError> {
        self.qtalk_publish.iter().try_fold(gateway, |gateway, rule| {
            let (callers, names) = split_rule(rule);
            gateway.allow_publishing(callers, names).map_err(|why| match why {
                RuleError::Calls(_) => {
                    ProgramError::usage(format!("--qtalk-publish: `{names}` names no services"))
                        .hint("write a name or a pattern, such as tools.Upper or 'tools.*'")
                }
                _ => ProgramError::usage(format!("--qtalk-publish: {why}")),
            })
        })
    }

    /// Rejects `--gateway-…` flags that were given without a port.
    fn reject_flags_without_port(&self) -> Result<(), ProgramError> {
        let given = [
            ("allow", !self.gateway_allow.is_empty()),
            ("http", !self.gateway_http.is_empty()),
            ("cert", self.gateway_cert.is_some()),
            ("origin", !self.gateway_origin.is_empty()),
            ("host", !self.gateway_host.is_empty()),
            ("trusted-proxy", !self.gateway_trusted_proxy.is_empty()),
            ("idle", self.gateway_idle.is_some()),
            ("contracts", self.gateway_contracts.is_some()),
        ];
        given.iter().find(|(_, is_given)| *is_given).map_or(Ok(()), |(flag, _)| {
            Err(ProgramError::usage(format!("--gateway-{flag} needs a gateway"))
                .hint("add --gateway ADDRESS"))
        })
    }

    fn read_lock_file(&self) -> Result<Lock, ProgramError> {
        let default_path = || Some(Path::new(LOCK_FILE)).filter(|path| path.exists());
        let Some(path) = self.gateway_contracts.as_deref().or_else(default_path) else {
            return Ok(Lock::default());
        };
        let text = files::read_text(path, LOCK_FILE_BYTES_MAX).map_err(|error| file_error(path, error))?;
        Lock::parse(&text).map_err(|why| file_error(path, why))
    }
}

/// Parses the values of `flag`, each `[CALLERS=]CALLS`, as rules that allow these calls.
///
/// # Errors
/// A pattern is invalid.
pub fn parse_rules(flag: &str, values: &[String]) -> Result<Rules, ProgramError> {
    let rules = values.iter().try_fold(Rules::new(), |rules, rule| {
        let (callers, calls) = split_rule(rule);
        rules.allow([callers], [calls])
    });
    rules.map_err(|why| ProgramError::usage(format!("{flag}: {why}")))
}

/// Splits `[CALLERS=]WHAT`. Without `CALLERS`, the rule applies to every authenticated caller.
fn split_rule(rule: &str) -> (&str, &str) {
    let (callers, what) = rule.split_once('=').unwrap_or(("*", rule));
    (callers.trim(), what.trim())
}

fn parse_gopherpipe(text: &str) -> Result<PortAddress, String> {
    let (socket, peer_name) =
        text.split_once("?as=").map_or((text, None), |(socket, name)| (socket, Some(name)));
    Ok(PortAddress::GopherPipe { socket: parse_address(socket)?, peer_name: peer_name.map(str::to_owned) })
}
