//! The checked settings of a connection. Pure.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use tokio_postgres::{
    Config,
    config::{ChannelBinding, SslNegotiation, TargetSessionAttrs},
};

use super::{
    parameters::Parameters,
    shards::Shard,
    tls::{Mode, Tls},
};

/// The default socket directory of packaged servers.
pub(super) const DEFAULT_HOST: &str =
    if cfg!(target_os = "linux") { "/var/run/postgresql" } else { "localhost" };
const DEFAULT_PORT: u16 = 5432;
/// The default of `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum `connect_timeout`.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The default of `tcp_user_timeout`. The default keepalive settings detect a dead connection in about the
/// same time.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);
/// Default idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(4);
/// Default interval between TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_COUNT: u32 = 3;
/// Maximum shards of one URL.
const SHARDS_MAX: usize = 256;

/// The connection settings. They include a password, so the type does not implement `Debug`.
pub(super) struct Settings {
    pub(super) hosts: Vec<Host>,
    /// Whether hosts and their addresses are tried in random order.
    pub(super) shuffles_hosts: bool,
    /// The timeout for each attempt, including the check that the server accepts writes.
    pub(super) connect_timeout: Duration,
    /// Whether statements are prepared on connections without a pooler.
    pub(super) prepares: bool,
    /// The settings common to all hosts.
    pub(super) config: Config,
    pub(super) tls: Tls,
    /// The first of these that exists is the password file.
    pub(super) passfiles: Vec<PathBuf>,
    /// The user to look for in the password file.
    pub(super) user: Option<String>,
    pub(super) shard: Option<Shard>,
}

/// A server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub(super) name: String,
    /// The address to use instead of resolving the name.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

fn hosts(parameters: &Parameters) -> Result<Vec<Host>, String> {
    let (names, addresses) = (parameters.list("host")?, parameters.list("hostaddr")?);
    let count = names.len().max(addresses.len()).max(1);
    if !names.is_empty() && !addresses.is_empty() && names.len() != addresses.len() {
        return Err("host and hostaddr have to be lists of the same length".to_owned());
    }
    let mut ports = parameters.list("port")?;
    if ports.len() != count {
        let port = parameters.text("port")?.unwrap_or_default();
        if port.contains(',') {
            return Err("give one port, or one for each host".to_owned());
        }
        ports = vec![port; count];
    }
    let host = |at: usize| {
        let [name, address, port] =
            [&names, &addresses, &ports].map(|list| list.get(at).copied().filter(|item| !item.is_empty()));
        let port = port.map(str::parse).transpose().map_err(|_text| "a port is not a number up to 65535")?;
        let name = name.filter(|name| address.is_none() || !name.starts_with('/')).or(address);
        let address = address.map(str::parse).transpose().map_err(|_text| "hostaddr is not an IP address")?;
        Ok(Host {
            name: name.unwrap_or(DEFAULT_HOST).to_owned(),
            address,
            port: port.unwrap_or(DEFAULT_PORT),
        })
    };
    (0..count).map(host).collect()
}

/// Parses a duration in the given unit. Zero or less gives `None`, which means the system default.
fn parse_duration(
    parameters: &Parameters,
    name: &str,
    unit: Duration,
    default: Duration,
) -> Result<Option<Duration>, String> {
    Ok(parameters
        .number::<i32>(name)?
        .map_or(Some(default), |count| (count > 0).then(|| unit * count.cast_unsigned())))
}

fn config(parameters: &Parameters) -> Result<Config, String> {
    let mut config = Config::new();
    if let Some(user) = parameters.text("user")? {
        config.user(user);
    }
    if let Some(password) = parameters.bytes("password") {
        config.password(password);
    }
    if let Some(database) = parameters.text("dbname")? {
        config.dbname(database);
    }
    if let Some(options) = parameters.text("options")? {
        config.options(options);
    }
    if let Some(name) = parameters.text("application_name")?.or(parameters.text("fallback_application_name")?)
    {
        config.application_name(name);
    }
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    config
        .channel_binding(parameters.choice("channel_binding", &bindings)?.unwrap_or(ChannelBinding::Prefer));
    let negotiations = [("postgres", SslNegotiation::Postgres), ("direct", SslNegotiation::Direct)];
    config.ssl_negotiation(
        parameters.choice("sslnegotiation", &negotiations)?.unwrap_or(SslNegotiation::Postgres),
    );
    // Only validate these two: GSSAPI is not supported, and a read-only server is useless here.
    parameters.choice("gssencmode", &[("disable", ()), ("prefer", ())])?;
    parameters.choice("target_session_attrs", &[("any", ()), ("read-write", ()), ("primary", ())])?;
    config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    configure_keepalive(&mut config, parameters)?;
    Ok(config)
}

fn configure_keepalive(config: &mut Config, parameters: &Parameters) -> Result<(), String> {
    let second = Duration::from_secs(1);
    config.keepalives(parameters.number::<i64>("keepalives")? != Some(0));
    if let Some(idle) = parse_duration(parameters, "keepalives_idle", second, KEEPALIVE_IDLE)? {
        config.keepalives_idle(idle);
    }
    if let Some(interval) = parse_duration(parameters, "keepalives_interval", second, KEEPALIVE_INTERVAL)? {
        config.keepalives_interval(interval);
    }
    let count = parameters.number("keepalives_count")?.or(parameters.number("keepalives_retries")?);
    if count != Some(0) {
        config.keepalives_retries(count.unwrap_or(KEEPALIVE_COUNT));
    }
    if let Some(user_timeout) =
        parse_duration(parameters, "tcp_user_timeout", Duration::from_millis(1), TCP_USER_TIMEOUT)?
    {
        config.tcp_user_timeout(user_timeout);
    }
    Ok(())
}

// === impl Settings ===

impl Settings {
    /// The hosts and the name of the database, without credentials.
    pub(super) fn location(&self) -> String {
        let hosts = Vec::from_iter(self.hosts.iter().map(|host| format!("{}:{}", host.name, host.port)));
        format!("postgres://{}/{}", hosts.join(","), self.config.get_dbname().unwrap_or_default())
    }

    /// The settings of each shard, or of the only database.
    pub(super) fn of_all(parameters: &Parameters) -> Result<Vec<Self>, String> {
        let Some(count) = parameters.number("shards")? else {
            return match parameters.of_shard(0) {
                Some(_) => Err("with {shard}, add the number of shards, as in ?shards=8".to_owned()),
                None => Ok(vec![Self::new(parameters)?]),
            };
        };
        if !(2..=SHARDS_MAX).contains(&count) {
            return Err(format!("shards has to be from 2 to {SHARDS_MAX}"));
        }
        let of_shard = |shard: Shard| {
            let parameters = parameters.of_shard(shard.number);
            let parameters =
                parameters.ok_or("with shards, put {shard} into the database's name or the host")?;
            Ok(Self { shard: Some(shard), ..Self::new(&parameters)? })
        };
        Shard::all(count).map(of_shard).collect()
    }

    pub(super) fn new(parameters: &Parameters) -> Result<Self, String> {
        let (hosts, config, tls) = (hosts(parameters)?, config(parameters)?, Tls::new(parameters)?);
        if tls.mode == Mode::Disable && !hosts.iter().all(Host::is_local) {
            return Err("with sslmode=disable, messages would travel unencrypted to another host; set \
                        sslmode=verify-full, or put the database behind `qmesh expose` and name the local port of \
                        `qmesh forward`"
                .to_owned());
        }
        if config.get_ssl_negotiation() == SslNegotiation::Direct && tls.mode < Mode::Require {
            return Err("sslnegotiation=direct needs sslmode=require, verify-ca or verify-full".to_owned());
        }
        let connect_timeout =
            parse_duration(parameters, "connect_timeout", Duration::from_secs(1), CONNECT_TIMEOUT)?;
        Ok(Self {
            hosts,
            shuffles_hosts: parameters
                .choice("load_balance_hosts", &[("disable", false), ("random", true)])?
                == Some(true),
            connect_timeout: connect_timeout
                .map_or(CONNECT_TIMEOUT_MAX, |time| time.min(CONNECT_TIMEOUT_MAX)),
            prepares: parameters.choice("prepared_statements", &[("auto", true), ("disable", false)])?
                != Some(false),
            user: config.get_user().map(str::to_owned).or_else(|| parameters.login.clone()),
            passfiles: parameters.passfiles()?,
            config,
            tls,
            shard: None,
        })
    }

    /// Whether a remote host would be used without authenticating it.
    pub(super) fn trusts_any_server(&self) -> bool {
        let requires_channel_binding = self.config.get_channel_binding() == ChannelBinding::Require;
        !requires_channel_binding && !self.tls.requires_ca() && !self.hosts.iter().all(Host::is_local)
    }
}

// === impl Host ===

impl Host {
    pub(super) fn is_socket(&self) -> bool {
        cfg!(unix) && self.name.starts_with('/')
    }

    /// Whether both the name and the address refer to the local host. Does not query DNS.
    pub(super) fn is_local(&self) -> bool {
        let is_loopback =
            self.name == "localhost" || self.name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        (self.is_socket() || is_loopback) && self.address.is_none_or(|address| address.is_loopback())
    }
}
