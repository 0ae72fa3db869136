//! Connection strings, variables and password files. Nothing here connects.

use std::{path::Path, time::Duration};

use super::{tls::Mode, *};

fn settings(text: &str, variables: &[(&str, &str)]) -> Arc<Settings> {
    Postgres::with_variables(text, variables.iter().copied()).unwrap().databases[0].link.settings.clone()
}

fn hosts(text: &str, variables: &[(&str, &str)]) -> String {
    let shown = |host: &settings::Host| format!("{} {}", host.name, host.port);
    Vec::from_iter(settings(text, variables).hosts.iter().map(shown)).join(", ")
}

#[test]
fn urls_and_keyword_strings_both_accept_host_lists() {
    for (text, expected) in [
        ("postgres://a,b:1,[::1]:2,[::2]/mail", "a 5432, b 1, ::1 2, ::2 5432"),
        ("postgresql://%2Frun%2Fdb:7", "/run/db 7"),
        ("postgres:///mail?host=/run/db&port=7", "/run/db 7"),
        ("postgres://a/mail?port=7", "a 7"),
        ("postgres://a:1/mail?user=ada@a", "a 1"),
        ("host = a,b port=7", "a 7, b 7"),
        ("host=a,b port=,7", "a 5432, b 7"),
        ("host=a port=1 host=b port=2", "a 1, b 2"),
        ("hostaddr=192.0.2.1", "192.0.2.1 5432"),
    ] {
        assert_eq!(hosts(text, &[]), expected, "{text}");
    }
    assert_eq!(hosts("postgres:///mail", &[]), format!("{} 5432", settings::DEFAULT_HOST));
}

#[test]
fn default_files_are_in_the_home_directory_and_on_windows_in_the_application_data() {
    let variables = [("HOME", "home"), ("APPDATA", "data")].map(|(name, value)| (name.into(), value.into()));
    let parameters = Parameters::read("host=db", &variables.into()).unwrap();
    let places = if cfg!(windows) { 2 } else { 1 };
    let directories = ["home/.postgresql", "data/postgresql"].map(Path::new);
    assert_eq!(parameters.default_directories(), directories[..places]);
    let passfiles = ["home/.pgpass", "data/postgresql/pgpass.conf"].map(Path::new);
    assert_eq!(parameters.passfiles().unwrap(), passfiles[..places]);
}

#[test]
fn a_password_keeps_all_its_characters() {
    for (text, expected) in [
        ("postgres://ada:a%40b%2F%3f+%ff@db", &b"a@b/?+\xff"[..]),
        ("postgres://ada:a/b?c:d@db/mail", b"a/b?c:d"),
        ("postgres://ada:a@b@db/mail", b"a@b"),
        ("postgres://db?password=a@b=c", b"a@b=c"),
        (r"host=db password='a \'b\\' user=ada", br"a 'b\"),
        (r"password=a\ b='c host=db", b"a b='c"),
    ] {
        assert_eq!(settings(text, &[]).config.get_password(), Some(expected), "{text}");
        assert_eq!(hosts(text, &[]), "db 5432", "{text}");
    }
}

#[test]
fn environment_variables_supply_missing_parameters() {
    let variables = [
        ("PGHOST", "a,b"),
        ("PGPORT", "7"),
        ("PGUSER", "bob"),
        ("PGDATABASE", "other"),
        ("PGSSLMODE", "verify-ca"),
        ("PGCONNECT_TIMEOUT", "3"),
        ("PGTARGETSESSIONATTRS", "primary"),
        ("PGSERVICE", ""),
        ("PGDATA", "of the server"),
    ];
    assert_eq!(hosts("", &variables), "a 7, b 7");
    assert_eq!(hosts("postgres://c", &variables), "c 7");
    let read = settings("postgres:///mail?sslmode=require", &variables);
    assert_eq!((read.config.get_user(), read.config.get_dbname()), (Some("bob"), Some("mail")));
    assert_eq!((read.tls.mode, read.connect_timeout), (Mode::Require, Duration::from_secs(3)));
    assert_eq!(settings("host=a", &[("PGSSLROOTCERT", "system")]).tls.mode, Mode::VerifyFull);
}

#[test]
fn tcp_keepalive_is_on_by_default_and_can_be_disabled() {
    let config = &settings("host=db", &[]).config;
    let probes = config.get_keepalives_interval().unwrap() * config.get_keepalives_retries().unwrap();
    assert!(config.get_keepalives());
    assert_eq!(config.get_tcp_user_timeout(), Some(&(config.get_keepalives_idle() + probes)));
    let config = &settings("host=db keepalives=0 tcp_user_timeout=0", &[]).config;
    assert_eq!((config.get_keepalives(), config.get_tcp_user_timeout()), (false, None));
}

#[test]
fn errors_explain_the_mistake_and_never_show_the_password() {
    for (text, expected) in [
        ("postgres://ada:hunter@db.example/mail?sslmode=disable", "qmesh forward"),
        ("host=localhost hostaddr=192.0.2.1 password=hunter sslmode=disable", "qmesh forward"),
        ("host=localhost,db.example password=hunter sslmode=disable", "qmesh forward"),
        ("postgres://ada:hunter@db?sslmode=hunter", "verify-ca, verify-full"),
        ("postgres://ada:hunter@db?sslmod=require", "sslmod is unknown"),
        ("postgres://ada:hunter/mail", "port"),
        ("postgres://ada:a@hunter/b@db/mail", "%40"),
        ("postgres://ada:1?hunter=b@db/mail", "a parameter is unknown"),
        ("postgres://db?password=a&hunter=b", "a parameter is unknown"),
        ("postgres://[::1/mail", "malformed"),
        ("mysql://ada:hunter@db/mail?a=b", "a parameter is unknown"),
        ("password=a hunter=b", "a parameter is unknown"),
        ("password=a hunter host=db", "quotes"),
        ("password='hunter", "closing quote"),
        ("sslpassword=hunter", "sslpassword is not supported"),
        ("sslrootcert=system sslmode=require", "needs sslmode=verify-full"),
        ("sslnegotiation=direct", "needs sslmode=require"),
        ("gssencmode=require", "disable, prefer"),
        ("target_session_attrs=standby", "read-write"),
        ("connect_timeout=hunter", "PGCONNECT_TIMEOUT"),
        ("host=a,b,c port=1,2", "one for each host"),
        ("host=a,b hostaddr=127.0.0.1", "same length"),
    ] {
        let error = Postgres::at(text).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter"), "{text}: {error}");
    }
    assert!(!format!("{:?}", Postgres::at("password=hunter")).contains("hunter"));
}

#[test]
fn an_unsupported_security_variable_is_not_ignored() {
    for variable in
        ["PGSERVICE", "PGSSLCRL", "PGREQUIREAUTH", "PGREQUIRESSL", "PGREQUIREPEER", "PGGSSENCMODE"]
    {
        let error = Postgres::with_variables("host=db", [(variable, "require")]).unwrap_err().to_string();
        assert!(error.contains(variable), "{error}");
    }
}

#[test]
fn only_an_unverified_remote_host_causes_a_warning() {
    assert!(settings("host=db sslmode=require", &[]).trusts_any_server());
    for text in [
        "host=localhost",
        "host=db sslmode=verify-ca",
        "host=db sslrootcert=a",
        "host=db channel_binding=require",
    ] {
        assert!(!settings(text, &[]).trusts_any_server(), "{text}");
    }
}

#[test]
fn the_first_matching_line_of_a_password_file_is_used() {
    let file = b"#db:*:*:*:comment\ndb:1:*:ada\ndb:1:mail:ada:a\\:b\\\\:more\r\n\\:\\:1:*:*:*:six\r\n\\*:*:*:*:star\n*:*:*:bob:any";
    let find = |host, user| {
        passfile::find(file, [host, "1", "mail", user]).map(|found| String::from_utf8(found).unwrap())
    };
    assert_eq!(find("db", "ada").unwrap(), r"a:b\");
    assert_eq!(find("::1", "bob").unwrap(), "six");
    assert_eq!(find("db", "bob").unwrap(), "any");
    assert_eq!(find("#db", "eve"), None);
}

#[test]
fn the_number_of_a_shard_replaces_its_placeholder_except_in_the_password() {
    let store = Postgres::at("postgres://ada:{shard}@db{shard}.example,other/shop_{shard}?shards=3").unwrap();
    let last = &store.databases[2].link.settings;
    assert_eq!((store.databases.len(), &*last.hosts[0].name), (3, "db2.example"));
    assert_eq!(
        (last.config.get_dbname(), last.config.get_password()),
        (Some("shop_2"), Some(&b"{shard}"[..]))
    );
    for (url, reason) in [
        ("postgres:///shop_{shard}", "add the number of shards"),
        ("postgres:///shop?shards=2", "put {shard} into"),
        ("postgres:///shop_{shard}?shards=1", "from 2 to 256"),
        ("postgres:///shop_{shard}?shards=257", "from 2 to 256"),
        ("postgres:///shop_{shard}?shards=many", "whole number"),
    ] {
        let error = Postgres::at(url).unwrap_err().to_string();
        assert!(error.contains(reason), "{url}: {error}");
    }
}
