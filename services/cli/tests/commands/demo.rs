//! `qmesh demo`, as people and programs run it.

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
    let figures: Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    for (figure, expected) in
        [("lines", Value::from(402)), ("calls", 201.into()), ("failed", 0.into()), ("verified", true.into())]
    {
        assert_eq!(figures[figure], expected, "{figure} in {figures}");
    }
    let number = |figure: &str| figures[figure].as_u64().unwrap_or_else(|| panic!("{figure} in {figures}"));
    assert!(number("retried") >= 1, "calls in flight at the kill are retried: {figures}");
    assert!(number("answered_by_killed") >= 201 / 12, "{figures}");
    assert!((1..20_000).contains(&number("dead_in_directory_ms")), "{figures}");
    assert!(number("executed_twice") <= number("retried"), "{figures}");
    let killed = figures["killed"].as_str().unwrap();
    let unhealthy = figures["sick"].as_str().unwrap();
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
    let left: Vec<_> =
        fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["text"], "the demo removes its files");
}

#[test]
fn the_suggested_commands_reach_the_mesh_of_stay() {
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
    let ran = Command::new("sh").args(["-c", &shell]).output().unwrap();
    let snapshot: Value = serde_json::from_slice(&ran.stdout).unwrap_or_else(|_| panic!("{shell}: {ran:?}"));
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
