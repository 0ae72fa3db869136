//! Tests how a policy file is read, and how its mistakes are reported.

use super::*;

/// Also a seed of the fuzzer.
const EVERY_KEY: &str = include_str!("../../../../fuzz/corpus/runtime_policy_file/every_key");

#[test]
fn a_file_reads_alike_as_editors_save_it() {
    let policy = Policy::parse(EVERY_KEY).unwrap();
    assert_eq!((policy.limits[0].every, policy.limits[0].burst), (Duration::from_secs(3), 5));
    assert_eq!((policy.deny[0].scope.line, policy.faults[0].share), (7, Share(5000)));
    let variants =
        [EVERY_KEY.replace('\n', "\r\n"), EVERY_KEY.replace('\n', " \t\n"), format!("{EVERY_KEY}\n\n")];
    for variant in variants.iter().map(String::as_str).chain([EVERY_KEY.trim_end()]) {
        assert_eq!(Policy::parse(variant).as_ref(), Ok(&policy));
    }
    assert_eq!(Policy::parse(" \n"), Ok(Policy::default()));
}

#[test]
fn a_mistake_is_refused_with_its_line_and_a_suggestion() {
    let in_service = [
        ("timout = \"1s\"", "did you mean timeout?"),
        ("timeout = 500", "a time with its unit"),
        ("timeout = \"0s\"", "above 0"),
        ("timeout = “1s”", "retype this line"),
        ("retries = -1", "a whole number from 0"),
        ("hedge = [\"Levels\"]", "not the name of a method"),
        ("split = { 1.0 = 5 }", "a name with a dot needs quotes"),
        ("split = { a = 0 }", "at least one version"),
        ("canary = { version = 2.0 }", "a string in quotes"),
        ("canary = { steps = [5] }", "add version = "),
        ("canary = { version = \"2\", steps = [50, 5] }", "rising percentages"),
        ("canary = { version = \"2\", steps = [5, 100] }", "below 100"),
        ("canary = { version = \"2\" }\nsplit = { 2 = 1 }", "remove it from `split`"),
        ("testers = [\"qa\"]", "client/NAME"),
        ("ejection = { backoff_min = \"1m\" }", "exceeds `backoff_max`"),
    ];
    let in_service = in_service.map(|(text, advice)| (format!("[service.\"a.A\"]\n{text}"), advice));
    let at_top = [
        ("[service.a.A]\ntimeout = \"1s\"", "needs quotes"),
        ("[service.\"a.*\"]", "without *"),
        ("[[limits]]", "did you mean limit?"),
        ("[limit]", "double brackets"),
        ("[[limit]]\ncalls = \"*\"", "add per_instance = "),
        ("limit = [{ calls = \"*\", per_instance = \"0/s\" }]", "a rate above 0"),
        ("[[deny]]\ncalls = \"*\"", "add callers = "),
        ("[[fault]]\ncalls = \"*\"\npercent = 1\ndelay = \"1s\"", "every fault expires"),
        ("[[fault]]\ncalls = \"*\"\npercent = 1\nfor = \"1s\"", "add outcome = "),
        ("fault = [{ calls = \"*\", percent = 1, delay = \"1s\", for = \"2d\" }]", "up to 24h"),
    ];
    for (text, advice) in
        in_service.into_iter().chain(at_top.map(|(text, advice)| (format!("\n{text}"), advice)))
    {
        let error = Policy::parse(&text).expect_err(&text);
        assert!(error.line == 2 && error.what.contains(advice), "{text}: {error}");
    }
}
