//! Contracts that `#[qmesh::service]` rejects, and its error messages.
//!
//! Each `compile_fail/*.rs` is compiled with the libraries of this test, so that nothing is built
//! twice. The messages of rustc must be those in the `.stderr` file beside it. To update these files,
//! run `TRYBUILD=overwrite cargo test -p qmesh --test compile_fail`.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    thread,
};

const RUSTC: &[&str] = &qmesh_rustc_command::rustc_command!();

/// The directory of this package in the workspace.
const PACKAGE: &str = "runtime";

#[test]
fn invalid_contracts_get_helpful_errors() {
    let files = fs::read_dir("tests/compile_fail").unwrap().map(|entry| entry.unwrap().path());
    let mut cases: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "rs")).collect();
    cases.sort();
    assert!(!cases.is_empty(), "there are no cases");
    let overwrite = env::var("TRYBUILD").as_deref() == Ok("overwrite");
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let wrong: Vec<String> = thread::scope(|scope| {
        let batches = cases.chunks(cases.len().div_ceil(threads));
        let workers: Vec<_> = batches
            .map(|batch| {
                scope.spawn(move || batch.iter().filter_map(|case| check(case, overwrite)).collect())
            })
            .collect();
        workers.into_iter().flat_map(|worker| -> Vec<String> { worker.join().unwrap() }).collect()
    });
    assert!(
        wrong.is_empty(),
        "{}\nrun the test with TRYBUILD=overwrite if the change is intended",
        wrong.join("\n")
    );
}

fn compile(case: &Path) -> Output {
    Command::new(RUSTC[0])
        .args(&RUSTC[1..])
        // Cargo runs rustc in the workspace root, and rustc prints the paths of qmesh's sources relative to
        // it.
        .current_dir("..")
        .args(["--crate-type=bin", "--emit=metadata", "--out-dir", env!("CARGO_TARGET_TMPDIR")])
        .args(["--verbose", "--diagnostic-width=140", "-Adead_code"])
        .arg(Path::new(PACKAGE).join(case))
        .output()
        .expect("rustc runs")
}

/// Compiles a case. Returns a description of the mismatch if its messages are not the expected ones.
fn check(case: &Path, overwrite: bool) -> Option<String> {
    let output = compile(case);
    if output.status.success() {
        return Some(format!("{} compiles, and should not", case.display()));
    }
    let actual = messages(&String::from_utf8_lossy(&output.stderr), case);
    let file: PathBuf = case.with_extension("stderr");
    if overwrite {
        fs::write(&file, actual).expect("the file can be written");
        return None;
    }
    let expected = fs::read_to_string(&file).unwrap_or_default();
    (actual != expected).then(|| format!("--- {} says\n{actual}--- instead of\n{expected}", case.display()))
}

/// Returns rustc's messages for a case, without the parts that depend on the machine or on qmesh's sources.
fn messages(stderr: &str, case: &Path) -> String {
    let trailers = ["error: aborting due to", "For more information about", "Some errors have detailed"];
    let is_trailer = |message: &str| trailers.iter().any(|trailer| message.starts_with(trailer));
    let messages = stderr.trim_end().split("\n\n").filter(|message| !is_trailer(message));
    // Skip errors about `JsonSchema`. They list the types that schemars knows, which depend on its version
    // and features.
    let messages = messages.filter(|message| !message.contains("JsonSchema` is not satisfied"));
    messages.map(|message| portable(message, case)).collect::<Vec<_>>().join("\n")
}

/// Strips this package's directory from a message, and the line numbers of files other than the case.
fn portable(message: &str, case: &Path) -> String {
    let mut lines = Vec::new();
    let (mut is_case, mut margin, mut digits_max) = (true, 0, 1);
    for line in message.lines() {
        let code = line.trim_start_matches(|character: char| character == ' ' || character.is_ascii_digit());
        let (number, spaces) = (line[..line.len() - code.len()].trim(), line.len() - code.len());
        if let Some((arrow @ ("-->" | ":::"), location)) = code.split_once(' ') {
            let location = location.replace('\\', "/");
            let location = location
                .strip_prefix(PACKAGE)
                .map_or(location.as_str(), |location| location.trim_start_matches('/'));
            is_case = Path::new(location.split(':').next().unwrap_or(location)) == case;
            let location = if is_case { location } else { location.split(':').next().unwrap_or(location) };
            margin = spaces;
            lines.push(format!("{:spaces$}{arrow} {location}", ""));
        } else if !is_case && code.starts_with('|') {
            lines.push(format!("{:spaces$}{code}", ""));
        } else {
            digits_max = digits_max.max(number.len());
            lines.push(line.to_owned());
        }
    }
    // rustc makes the margin as wide as the longest line number. That number may have been removed above, so
    // trim the surplus width.
    let surplus = " ".repeat(margin.saturating_sub(digits_max));
    lines.iter().map(|line| format!("{}\n", line.strip_prefix(&surplus).unwrap_or(line))).collect()
}
