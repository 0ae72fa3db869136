//! `qmesh demo`, with human-readable and with JSON output.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Output, Stdio},
};

use qmesh_test_support::process::signal;
use serde_json::Value;

/// Runs the demo with its temporary files in `directory`.
fn demo(directory: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_qmesh"));
    command.arg("demo").args(args).env("TMPDIR", directory).current_dir(directory);
    command.output().expect("the demo starts")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the demo prints text")
}

#[test]
fn no_call_fails_despite_a_killed_and_an_unhealthy_worker() {
    let directory = tempfile::tempdir().unwrap();
    let line = "Two households, both alike\u{a0}in size \u{2014} one with a caf\u{e9}.\r\n";
    fs::write(directory.path().join("text"), line.repeat(400) + "\nthe end").unwrap();
    let output = demo(directory.path(), &["text", "--batch", "2", "--pace", "60", "-o", "json"]);
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{out}{err}");
    crate::host::json_lines(err);
    let statistics: Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    for (key, expected) in
        [("lines", Value::from(402)), ("calls", 201.into()), ("failed", 0.into()), ("verified", true.into())]
    {
        assert_eq!(statistics[key], expected, "{key} in {statistics}");
    }
    let number = |key: &str| statistics[key].as_u64().unwrap_or_else(|| panic!("{key} in {statistics}"));
    assert!(number("retried") >= 1, "calls in flight at the kill are retried: {statistics}");
    assert!(number("answered_by_killed") >= 201 / 12, "{statistics}");
    assert!((1..20_000).contains(&number("dead_in_directory_ms")), "{statistics}");
    assert!(number("executed_twice") <= number("retried"), "{statistics}");
    let killed = statistics["killed"].as_str().unwrap();
    let unhealthy = statistics["sick"].as_str().unwrap();
    for event in [
        format!("{unhealthy}  failing"),
        format!("{unhealthy}  ejected"),
        format!("{killed}  killed"),
        format!("{killed}  gone"),
        "words-4  joined".to_owned(),
        "words-4  answers".to_owned(),
    ] {
        assert!(err.contains(&event), "`{event}` in {err}");
    }
    let remaining: Vec<_> =
        fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(remaining, ["text"], "the demo removes its files");
}

#[test]
fn the_commands_suggested_by_the_stay_flag_reach_the_mesh() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("text"), "to be or not to be\n".repeat(400)).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_qmesh"));
    command.args(["demo", "text", "--batch", "2", "--pace", "60", "--stay"]).env("TMPDIR", directory.path());
    let mut demo =
        command.current_dir(directory.path()).stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let stderr_lines = BufReader::new(demo.stderr.take().unwrap()).lines().map(Result::unwrap);
    let stderr_lines = stderr_lines.skip_while(|line| !line.contains("another terminal")).skip(2);
    let commands: Vec<_> = stderr_lines.take_while(|line| !line.is_empty()).collect();
    let top = commands.iter().position(|line| line.contains(" top")).expect("a command is printed");
    let shell =
        format!("{}\n{} -o json", commands[..top].join("\n"), commands[top].split(" # ").next().unwrap());
    let run = Command::new("sh").args(["-c", &shell]).output().unwrap();
    let snapshot: Value = serde_json::from_slice(&run.stdout).unwrap_or_else(|_| panic!("{shell}: {run:?}"));
    assert!(snapshot["nodes"].as_array().unwrap().iter().any(|node| node["node"] == "caller"), "{snapshot}");
    assert!(
        snapshot["findings"].as_array().unwrap().iter().any(|one| one["kind"] == "ejected"),
        "{snapshot}"
    );
    assert!(snapshot["services"].to_string().contains(r#""ejected_by":["caller"]"#), "{snapshot}");
    signal(demo.id(), "INT");
    assert!(demo.wait().unwrap().success());
}

#[test]
fn an_unsuitable_text_is_rejected_with_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("empty"), "").unwrap();
    fs::write(directory.path().join("short"), "line\n".repeat(20)).unwrap();
    for (file, expected) in [
        ("missing", "cannot read missing"),
        (".", "cannot read ."),
        ("empty", "empty is empty"),
        ("short", "short has 20 lines, which make 20 calls"),
    ] {
        let output = demo(directory.path(), &[file, "-o", "json"]);
        assert_eq!(output.status.code(), Some(1), "{file}");
        assert!(text(&output.stderr).contains(expected), "{}", text(&output.stderr));
        assert!(output.stdout.is_empty());
    }
}
