//! Settings: flags, environment variables, the file, and their error messages.

use std::{collections::BTreeMap, fs, path::Path};

use serde_json::{Value, json};

use super::host::{GATEWAY, Host, WORKER, setting};

const GATEWAY_TABLE: &str = "[gateway]\ngreeting = \"hello\"\nends = \"now\"\n";

#[tokio::test]
async fn a_flag_overrides_a_variable_which_overrides_the_file() {
    // A `Host` is a temporary directory with this settings file, in which the programs run.
    let host = Host::new(
        "name = \"file\"\nzone = \"file\"\nlisten = [\"127.0.0.1:1\", \"127.0.0.1:2\"]\nmdns = true\n",
    );
    let variables =
        [("QMESH_NAME", "variable"), ("QMESH_ZONE", "variable"), ("QMESH_LISTEN", ""), ("QMESH_MDNS", "no")];
    let settings = host.settings(WORKER, &["--name", "flag"], &variables).await;
    assert_eq!(settings["file"], "qmesh.toml");
    for (key, value, from) in [
        ("name", json!("flag"), "command line"),
        ("zone", json!("variable"), "QMESH_ZONE"),
        ("listen", json!("127.0.0.1:1, 127.0.0.1:2"), "qmesh.toml, line 3"),
        ("mdns", json!("no"), "QMESH_MDNS"),
        ("data_dir", json!("./.qmesh"), "default"),
        ("cert", Value::Null, "default"),
    ] {
        assert_eq!(setting(&settings, key), (&value, from), "{key}");
    }
    // A systemd unit may store whole flags in a `QMESH_` variable, to expand them on the command line. Such a
    // value is not treated as a setting.
    let flags = [("QMESH_LISTEN", "--listen=127.0.0.1:9 --advertise=127.0.0.1:9")];
    assert_eq!(setting(&host.settings(WORKER, &[], &flags).await, "listen").1, "qmesh.toml, line 3");
    // A running node uses the same values that `config show` printed.
    let mut worker = host.start(WORKER, &["--name", "flag", "--listen="], &variables).await;
    worker.signal("TERM");
    worker.wait_for_stderr("TERM").await;
    // `exited` waits for the process to exit, and returns its exit code and output.
    assert_eq!(worker.exited().await.code, 0);
    assert!(host.path().join(".qmesh/nodes/flag").exists());
}

#[tokio::test]
async fn a_flag_or_variable_selects_another_settings_file() {
    let host = Host::new("name = \"here\"\n");
    host.write("other.toml", "name = \"there\"\n");
    for (args, variables, name) in [
        (&[] as &[&str], &[] as &[(&str, &str)], "here"),
        (&[], &[("QMESH_CONFIG", "")], "here"),
        (&[], &[("QMESH_CONFIG", "other.toml")], "there"),
        (&["--config", "qmesh.toml"], &[("QMESH_CONFIG", "other.toml")], "here"),
    ] {
        let settings = host.settings(WORKER, args, variables).await;
        assert_eq!(setting(&settings, "name").0, name, "{args:?} {variables:?}");
    }
    let output = host.run(WORKER, &["--config", "none.toml"], &[]).await;
    assert!(
        output.code == 2 && output.stderr.contains("cannot read the settings in none.toml"),
        "{output:?}"
    );
    fs::remove_file(host.path().join("qmesh.toml")).unwrap();
    assert_eq!(host.settings(WORKER, &[], &[]).await["file"], Value::Null);
}

#[tokio::test]
async fn with_the_json_log_format_every_line_is_json() {
    let host = Host::new("log_format = \"json\"\n");
    let mut worker = host.start(WORKER, &[], &[]).await;
    worker.signal("TERM");
    let line: Value = serde_json::from_str(&worker.wait_for_stderr("qmesh::event").await).unwrap();
    assert_eq!((&line["target"], &line["level"]), (&json!("qmesh::event"), &json!("INFO")), "{line}");
    assert_eq!(worker.exited().await.code, 0);
    host.write("qmesh.toml", format!("log_format = \"json\"\n{GATEWAY_TABLE}"));
    let output = host.run(GATEWAY, &["--console"], &[]).await;
    assert!(
        output.stderr.contains("console: http://") && output.stderr.contains("is running at"),
        "{output:?}"
    );
    assert!(output.stderr.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{output:?}");
}

#[tokio::test]
async fn an_invalid_setting_is_reported_with_its_location() {
    for (file, variables, args, message) in [
        (
            "listn = \"127.0.0.1:1\"",
            None,
            "",
            "qmesh.toml, line 1: there is no setting `listn`; did you mean listen?",
        ),
        ("\nlisten = \"lobby\"", None, "", "qmesh.toml, line 2: listen: `lobby` is wrong: "),
        ("preset = \"far\"", None, "", "line 1: preset: `far` is wrong: write one of local, lan, wan"),
        ("name = [\"a\", \"b\"]", None, "", "line 1: name: takes one value, not a list"),
        ("name = a", None, "", "with strings in straight quotes: name = \"lobby\""),
        ("mdns = \"maybe\"", None, "", "write true or false"),
        ("log = \"inof\"", None, "", "did you mean info?"),
        ("", Some(("QMESH_PRESET", "far")), "", "QMESH_PRESET=`far` is wrong: write one of local, lan, wan"),
        ("", None, "--preset=far", "invalid value 'far' for '--preset <PRESET>'"),
        ("", None, "--key=x.pem", "name the certificate: --cert FILE"),
        ("console_token_file = \"x\"", None, "", "--console-token-file needs a console"),
    ] {
        let host = Host::new(file);
        let args: Vec<_> = args.split_whitespace().collect();
        let output = host.run(WORKER, &args, variables.as_slice()).await;
        assert!(
            output.code == 2 && output.stderr.contains(message),
            "{file} {variables:?} {args:?}: {output:?}"
        );
    }
}

#[tokio::test]
async fn an_unwritable_directory_is_reported_with_a_remedy() {
    let host = Host::new("data_dir = \"qmesh.toml\"\n");
    let output = host.run(WORKER, &[], &[]).await;
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stderr.starts_with("error: qmesh.toml/"), "{output:?}");
    assert!(
        output.stderr.contains("  choose a data directory in which you may write: --data-dir DIR"),
        "{output:?}"
    );
}

#[tokio::test]
async fn a_program_reads_its_own_table() {
    let host = Host::new(GATEWAY_TABLE);
    let output = host.run(GATEWAY, &[], &[]).await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "hello\n"), "{output:?}");
    let output = host.run(GATEWAY, &[], &[("QMESH_GATEWAY_GREETING", "good day")]).await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "good day\n"), "{output:?}");
    for (file, variables, message) in [
        (
            GATEWAY_TABLE.replace("greeting", "greting"),
            None,
            "line 2: gateway: there is no setting `greting`; did you mean greeting?",
        ),
        (
            GATEWAY_TABLE.replace("now", "later"),
            None,
            "qmesh.toml, line 3: gateway.ends: unknown variant `later`",
        ),
        (GATEWAY_TABLE.replace("greeting", "#"), None, "the setting gateway.greeting is missing"),
        (String::new(), None, "or set QMESH_GATEWAY_GREETING"),
        (
            GATEWAY_TABLE.to_owned(),
            Some(("QMESH_GATEWAY_LAST_CALL", "soon")),
            "QMESH_GATEWAY_LAST_CALL: gateway.last_call: write a number and a unit",
        ),
    ] {
        host.write("qmesh.toml", &file);
        let output = host.run(GATEWAY, &[], variables.as_slice()).await;
        assert!(output.code == 2 && output.stderr.contains(message), "{file}: {output:?}");
    }
}

#[tokio::test]
async fn a_mistyped_variable_is_reported() {
    let host = Host::new(GATEWAY_TABLE);
    let output = host.run(GATEWAY, &[], &[("QMESH_LISTN", "127.0.0.1:1")]).await;
    assert!(output.stderr.contains("QMESH_LISTN is not a setting; did you mean QMESH_LISTEN?"), "{output:?}");
}

#[tokio::test]
async fn secrets_are_not_shown() {
    let host = Host::new(
        "[shop]\ndb_password = \"hunter2\"\nstore = \"postgres://ada:hunter2@db/shop\"\nport = 80\n",
    );
    let output = host.run(WORKER, &["config", "show"], &[("QMESH_SHOP_PORT", "81")]).await;
    assert!(output.code == 0 && !output.stdout.contains("hunter2"), "{output:?}");
    let lines: Vec<_> =
        output.stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).collect();
    assert!(lines.contains(&vec!["shop.port", "81", "QMESH_SHOP_PORT"]), "{lines:?}");
    assert!(lines.contains(&vec!["data_dir", "./.qmesh", "default"]), "{lines:?}");
}

#[tokio::test]
async fn the_settings_reference_describes_every_setting() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/settings.md");
    let page = fs::read_to_string(page).unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| `--"));
    let described: BTreeMap<_, _> = rows
        .map(|row| {
            let cells: Vec<_> = row.trim_matches('|').split(" | ").map(str::trim).collect();
            let [flag, variable, key, _default, restart, _what] = cells[..] else {
                panic!("a row has six columns: {row}")
            };
            let plain = |cell: &str| cell.split('`').nth(1).unwrap().to_owned();
            (plain(key), (plain(flag), plain(variable), restart == "yes"))
        })
        .collect();
    let settings = Host::new("").settings(WORKER, &[], &[]).await;
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let known = settings["settings"].as_array().unwrap().iter().map(|setting| {
        let restart = setting["restart"].as_bool().unwrap();
        (text(&setting["key"]), (text(&setting["flag"]), text(&setting["variable"]), restart))
    });
    assert_eq!(described, known.collect());
}
