//! The fuzz target of connection strings and password files.

use super::{
    parameters::{self, Parameters, Variables},
    passfile,
    settings::{Host, Settings},
    tls::Mode,
};

/// Parses the bytes as a connection string, and as a password file.
///
/// # Panics
/// If the settings have no host or disable TLS to a remote host, or the pairs do not round-trip through
/// quoting.
pub fn store_connection_string(bytes: &[u8]) {
    let password = passfile::find(bytes, ["db", "5432", "mail", "ada"]);
    assert!(password.is_none_or(|password| password.len() < bytes.len()));
    let text = String::from_utf8_lossy(bytes);
    let read = Parameters::read(&text, &Variables::new());
    let Ok(shards) = read.and_then(|parameters| Settings::of_all(&parameters)) else { return };
    for settings in shards {
        assert!(!settings.hosts.is_empty());
        assert!(settings.tls.mode != Mode::Disable || settings.hosts.iter().all(Host::is_local));
    }
    let pairs = parameters::parse(&text).expect("the string has already parsed once");
    let quote = |(name, value): &parameters::Pair| {
        let value = str::from_utf8(value).ok()?.replace('\\', r"\\").replace('\'', r"\'");
        Some(format!("{name}='{value}' "))
    };
    if let Some(quoted) = pairs.iter().map(quote).collect::<Option<String>>() {
        assert_eq!(parameters::parse(&quoted), Ok(pairs));
    }
}
