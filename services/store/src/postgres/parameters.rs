//! Parses connection parameters from libpq's two string formats and its environment variables. Pure.
//!
//! Errors never quote a value, because a typo can put a password anywhere in the string.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::PathBuf,
    str::FromStr,
};

use percent_encoding::percent_decode_str;

/// The parameters that are supported, each with its variable if it has one.
const SUPPORTED: [(&str, &str); 34] = [
    ("application_name", "PGAPPNAME"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("fallback_application_name", ""),
    ("gssencmode", "PGGSSENCMODE"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("keepalives", ""),
    ("keepalives_count", ""),
    ("keepalives_idle", ""),
    ("keepalives_interval", ""),
    // tokio-postgres's name of `keepalives_count`.
    ("keepalives_retries", ""),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS"),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", "PGPASSWORD"),
    ("port", "PGPORT"),
    // These two are no parameters of libpq.
    ("prepared_statements", ""),
    ("shards", ""),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslsni", "PGSSLSNI"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("tcp_user_timeout", ""),
    ("user", "PGUSER"),
    // These have no effect here.
    ("client_encoding", ""),
    ("gsslib", ""),
    ("krbsrvname", ""),
    ("sslcompression", ""),
];
/// The parameters that are rejected, because ignoring any of them would weaken a check or select a different
/// database.
const UNSUPPORTED: [(&str, &str); 10] = [
    ("min_protocol_version", "PGMINPROTOCOLVERSION"),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("requiressl", "PGREQUIRESSL"),
    ("service", "PGSERVICE"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslpassword", ""),
];

/// Stands for the number of a shard, in any parameter but the password.
const SHARD_PLACEHOLDER: &str = "{shard}";

/// The environment of a process.
pub(super) type Variables = BTreeMap<OsString, OsString>;
/// A name and its value. A password need not be UTF-8.
pub(super) type Pair = (String, Vec<u8>);

/// The parameters that were given. An empty value counts as none.
#[derive(Clone)]
pub(super) struct Parameters {
    /// In the order of the text, followed by the environment variables.
    pairs: Vec<Pair>,
    /// The home directory.
    home: Option<PathBuf>,
    /// libpq's directory on Windows.
    app_data: Option<PathBuf>,
    /// The user of the operating system.
    pub(super) login: Option<String>,
}

/// The pairs of a URL, or of `name=value …`.
pub(super) fn parse(text: &str) -> Result<Vec<Pair>, String> {
    let url = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"));
    url.map_or_else(|| parse_keywords(text), parse_url)
}

/// Parses the keyword format: `name = value name='a \' b'`.
fn parse_keywords(text: &str) -> Result<Vec<Pair>, String> {
    let (mut pairs, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let word = rest.split_once('=').filter(|(name, _)| !name.trim_end().contains(char::is_whitespace));
        let (name, after) = word.ok_or(
            "write postgres://USER@HOST/DATABASE, or name=value with quotes around a value with spaces",
        )?;
        let quoted = after.trim_start().strip_prefix('\'');
        let (mut characters, mut value) =
            (quoted.unwrap_or_else(|| after.trim_start()).chars(), String::new());
        loop {
            match (characters.next(), quoted.is_some()) {
                (Some('\\'), _) => value.extend(characters.next()),
                (None, true) => return Err("a value lacks its closing quote".to_owned()),
                (Some('\''), true) | (None, false) => break,
                (Some(space), false) if space.is_whitespace() => break,
                (Some(character), _) => value.push(character),
            }
        }
        pairs.push((name.trim_end().to_owned(), value.into_bytes()));
        rest = characters.as_str().trim_start();
    }
    Ok(pairs)
}

/// `user:password@host:port,[::1]:port/database?name=value&…`, where each part may be missing.
fn parse_url(url: &str) -> Result<Vec<Pair>, String> {
    let malformed =
        || "the URL is malformed; in a user or password, write @ as %40, / as %2F and ? as %3F".to_owned();
    let (credentials, rest) = split_credentials(url);
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
    if database.contains('@') {
        return Err(malformed());
    }
    let mut pairs = vec![("user", user), ("password", password), ("dbname", database)];
    for host in hosts.split(',').filter(|_| !hosts.is_empty()) {
        let (name, port) = match host.strip_prefix('[').map(|host| host.split_once(']')) {
            None => host.split_once(':').unwrap_or((host, "")),
            Some(Some((address, ""))) => (address, ""),
            Some(Some((address, port))) => (address, port.strip_prefix(':').ok_or_else(malformed)?),
            Some(None) => return Err(malformed()),
        };
        pairs.extend([("host", name), ("port", port)]);
    }
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        pairs.push(pair.split_once('=').ok_or_else(malformed)?);
    }
    let decode = |(name, value)| {
        (percent_decode_str(name).decode_utf8_lossy().into_owned(), percent_decode_str(value).collect())
    };
    Ok(pairs.into_iter().map(decode).collect())
}

/// Splits a URL at the `@` before its hosts. A password may have `/` or `@` in it, and so may a value of the query.
fn split_credentials(url: &str) -> (&str, &str) {
    let is_in_query = |at: usize| url[..at].split_once('?').is_some_and(|(_, query)| query.contains('='));
    let Some(first) = url.find('@').filter(|at| !is_in_query(*at)) else { return ("", url) };
    let end = url[first..].find(['/', '?']).map_or(url.len(), |length| first + length);
    let last = url[..end].rfind('@').unwrap_or(first);
    (&url[..last], &url[last + 1..])
}

fn check_names(pairs: &[Pair]) -> Result<(), String> {
    let mut previous = "";
    for (name, value) in pairs {
        if UNSUPPORTED.iter().any(|(unsupported, _)| unsupported == name) {
            return Err(format!("the parameter {name} is not supported; remove it"));
        }
        if !SUPPORTED.iter().any(|(supported, _)| supported == name) {
            let is_word = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let may_be_secret = !is_word || previous == "password" || value.contains(&b'@');
            let shown = if may_be_secret { "a parameter" } else { name };
            return Err(format!("{shown} is unknown; docs/operate/postgres.md lists the parameters"));
        }
        previous = name;
    }
    Ok(())
}

/// The name of a parameter in error messages.
fn label(name: &str) -> String {
    let variable = SUPPORTED.iter().find(|(supported, variable)| *supported == name && !variable.is_empty());
    variable.map_or_else(|| name.to_owned(), |(_, variable)| format!("{name} (or {variable})"))
}

// === impl Parameters ===

impl Parameters {
    /// Parses a connection string. The environment variables supply omitted parameters.
    pub(super) fn read(text: &str, variables: &Variables) -> Result<Self, String> {
        let get = |name: &str| {
            variables.get(OsStr::new(name)).filter(|value| !name.is_empty() && !value.is_empty())
        };
        let mut pairs = parse(text)?;
        check_names(&pairs)?;
        if let Some((_, variable)) = UNSUPPORTED.iter().find(|(_, variable)| get(variable).is_some()) {
            return Err(format!("the variable {variable} is not supported; unset it"));
        }
        for (name, variable) in SUPPORTED {
            let is_given = pairs.iter().any(|(given, value)| given == name && !value.is_empty());
            if let Some(value) = get(variable).filter(|_| !is_given) {
                pairs.retain(|(given, _)| given != name);
                pairs.push((name.to_owned(), value.as_encoded_bytes().to_vec()));
            }
        }
        let on_windows = |name: &str| get(name).filter(|_| cfg!(windows));
        let login = get("USER").or_else(|| on_windows("USERNAME"));
        Ok(Self {
            pairs,
            home: get("HOME").map(PathBuf::from),
            app_data: on_windows("APPDATA").map(|directory| PathBuf::from(directory).join("postgresql")),
            login: login.and_then(|login| login.to_str()).map(str::to_owned),
        })
    }

    /// The parameters of the shard with this number. `None` if they have no place for it.
    pub(super) fn of_shard(&self, number: usize) -> Option<Self> {
        let mut own = self.clone();
        for (_, value) in own.pairs.iter_mut().filter(|(name, _)| name != "password") {
            if let Ok(text) = str::from_utf8(value) {
                *value = text.replace(SHARD_PLACEHOLDER, &number.to_string()).into_bytes();
            }
        }
        (own.pairs != self.pairs).then_some(own)
    }

    /// The directories in which to look for certificates and keys that are not configured, in order.
    pub(super) fn default_directories(&self) -> Vec<PathBuf> {
        let in_home = self.home.iter().map(|home| home.join(".postgresql"));
        in_home.chain(self.app_data.clone()).collect()
    }

    /// The places in which to look for the password file, in order.
    pub(super) fn passfiles(&self) -> Result<Vec<PathBuf>, String> {
        if let Some(path) = self.text("passfile")? {
            return Ok(vec![path.into()]);
        }
        let in_home = self.home.iter().map(|home| home.join(".pgpass"));
        Ok(in_home.chain(self.app_data.iter().map(|directory| directory.join("pgpass.conf"))).collect())
    }

    /// The last value of a parameter.
    pub(super) fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.pairs
            .iter()
            .rfind(|(given, value)| given == name && !value.is_empty())
            .map(|(_, value)| &value[..])
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<&str>, String> {
        self.bytes(name)
            .map(str::from_utf8)
            .transpose()
            .map_err(|_bytes| format!("{} is not UTF-8", label(name)))
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let number = self.text(name)?.map(|text| text.trim().parse());
        number.transpose().map_err(|_text| format!("{} has to be a whole number", label(name)))
    }

    /// Maps a parameter's value to one of a fixed set of choices.
    pub(super) fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let chosen = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)).ok_or_else(|| {
            let words = Vec::from_iter(choices.iter().map(|(word, _)| *word));
            format!("{} has to be one of {}", label(name), words.join(", "))
        })?;
        Ok(Some(chosen.1))
    }

    /// Returns the comma-separated items of all values of a parameter. Items may be empty.
    pub(super) fn list(&self, name: &str) -> Result<Vec<&str>, String> {
        let mut items = Vec::new();
        for (_, value) in self.pairs.iter().filter(|(given, _)| given == name) {
            let text = str::from_utf8(value).map_err(|_bytes| format!("{} is not UTF-8", label(name)))?;
            items.extend(text.split(',').map(str::trim));
        }
        Ok(items)
    }
}
