//! Small mechanisms that exist once: backoff, and the replacement of a file.

use crate::{Rule, source::FILES};

/// Checks that no line of the product `matches`, except in the `allowed` files.
fn forbid(rule: &'static str, allowed: &[&str], matches: impl Fn(&str) -> bool) {
    let mut rule = Rule::new(rule);
    for source in FILES.iter().filter(|it| it.path.contains("/src/") && !allowed.contains(&&*it.path)) {
        let file = &source.path;
        let is_product =
            ["transport/", "discovery/", "runtime/", "services/"].iter().any(|it| file.starts_with(it));
        // The first search avoids parsing most files.
        if is_product && source.content.lines().any(&matches) && !source.is_test_module() {
            for (number, line) in source.code() {
                rule.require(!matches(line), || format!("{file}:{number} {}", line.trim()));
            }
        }
    }
    rule.check();
}

/// Whether the line multiplies something that is named like a delay, or raises to a count of failures.
fn grows_delay(line: &str) -> bool {
    let line = line.to_lowercase();
    let has = |text: &str, words: &[&str]| words.iter().any(|word| text.contains(word));
    let multiplies = [" * 2", " * 3", " *= ", ".saturating_mul(", ".checked_mul("].iter().any(|operator| {
        let operand = line.split_once(operator).and_then(|(left, _)| left.rsplit([' ', '(', '.']).next());
        operand.is_some_and(|it| it == "wait" || has(it, &["backoff", "delay", "pause", "retry"]))
    });
    let mut exponents = [" << ", "pow(", "powi(", "_shl("].into_iter().filter_map(|it| line.split_once(it));
    multiplies || exponents.any(|(_, it)| has(it, &["attempt", "backoff", "failures", "retr"]))
}

#[test]
fn one_type_computes_backoffs() {
    for line in ["pause = (pause * 2).min(MAX);", "self.delay *= 2;", "FIRST * (1 << failures.min(5))"] {
        assert!(grows_delay(line), "{line}");
    }
    forbid("use `Backoff` for a delay that grows", &["transport/src/backoff.rs"], grows_delay);
}

#[test]
fn one_module_replaces_files() {
    // The second moves a stale socket aside, which has no content.
    let allowed = ["transport/src/files.rs", "transport/src/stream/unix.rs"];
    forbid("use `qmesh::files`, which syncs the file and its directory", &allowed, |line| {
        let is_import = line.contains("fs::{") && line.contains("rename");
        is_import || ["fs::rename", ".persist(", ".persist_noclobber("].iter().any(|it| line.contains(it))
    });
}

#[test]
fn one_function_reads_the_message_of_a_panic() {
    // qtalk also builds without `qmesh-transport`.
    let allowed = ["transport/src/panic.rs", "transport/qtalk/src/qmux/error.rs"];
    forbid("use `panic_message`, and `TaskGroup::report_panic`", &allowed, |line| {
        let copies = ["downcast_ref::<String>", "downcast::<String>", "resume_unwind(Box::new("];
        copies.iter().any(|copy| line.contains(copy))
    });
}
