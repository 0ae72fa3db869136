//! The input of `qmesh call`: arguments and streams.

use std::fs;

use crate::host::Host;

const UTF16: fn(u16) -> [u8; 2] = u16::to_le_bytes;

/// Encodes a text as UTF-16 with a byte order mark, as Windows shells do.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(UTF16).collect()
}

#[tokio::test]
async fn arguments_are_read_in_any_common_encoding() {
    let host = Host::new();
    let _dev = host.dev().await;
    let json = "{\r\n  \"text\": \"hällo\"\r\n}\r\n";
    for saved in [json.as_bytes().to_vec(), format!("\u{feff}{json}").into_bytes(), utf16(json)] {
        fs::write(host.path().join("args.json"), &saved).unwrap();
        for arguments in [&["@args.json"] as &[&str], &["-"], &[]] {
            let call = [&["call", "echo.Echo/Say"], arguments].concat();
            let run = host.run_with_bytes(&call, &saved).await;
            assert_eq!((run.code, run.stdout.as_str()), (0, "\"hällo\"\n"), "{arguments:?}: {run:?}");
        }
    }
    // A method without arguments must not consume the standard input of an enclosing shell loop.
    let run = host.run_with_input(&["call", "clock.Clock/Now"], "no JSON").await;
    assert_eq!(run.code, 0, "{run:?}");
}

#[tokio::test]
async fn stream_items_need_no_line_breaks_between_them() {
    let host = Host::new();
    let _dev = host.dev().await;
    // The last input consists of two concatenated files.
    for input in ["\"one\" \"two\"", "\"one\"\"two\"", "\u{feff}\"one\"\r\n\u{feff}\"two\"\r\n"] {
        for saved in [input.as_bytes().to_vec(), utf16(input)] {
            let run = host.run_with_bytes(&["call", "echo.Echo/Repeat"], &saved).await;
            assert_eq!((run.code, run.stdout.as_str()), (0, "\"one\"\n\"two\"\n"), "{input:?}: {run:?}");
        }
    }
    let array_input = host.run_with_input(&["call", "echo.Echo/Repeat"], "[\"one\",\n\"two\"]").await;
    for fragment in ["it may have run", "jq -c '.[]'"] {
        assert!(array_input.code == 7 && array_input.stderr.contains(fragment), "{array_input:?}");
    }
    // The outcome is unknown, since the service handled two items before the invalid one.
    let number_input = host.run_with_input(&["call", "echo.Echo/Repeat"], "\"one\" \"two\" 5").await;
    assert_eq!(number_input.code, 7, "{number_input:?}");
    let stream_as_argument = host.run(&["call", "echo.Echo/Repeat", r#"{"texts":["a","b"]}"#]).await;
    assert!(
        stream_as_argument.code == 2 && stream_as_argument.stderr.contains("`texts` is a stream"),
        "{stream_as_argument:?}"
    );
}

#[tokio::test]
async fn invalid_json_is_quoted_in_the_error() {
    let host = Host::new();
    for (mangled, fragment) in [
        ("'{text:hello}'", "passes it on"),
        ("{“text”:“hello”}", "JSON uses \" as quotes"),
        (r#"{"text":"a","text":"b"}"#, "`text` appears twice"),
        ("{} {}", "more text follows it: {}"),
    ] {
        let run = host.run(&["call", "echo.Echo/Say", mangled]).await;
        assert_eq!(run.code, 2, "{run:?}");
        for fragment in [fragment, "@FILE"] {
            assert!(run.stderr.contains(fragment), "`{fragment}` is not in {}", run.stderr);
        }
    }
    let run = host.run_with_bytes(&["call", "echo.Echo/Say", "@latin.json"], b"").await;
    assert!(run.code == 2 && run.stderr.contains("cannot read the arguments in latin.json"), "{run:?}");
    fs::write(host.path().join("latin.json"), b"{\"text\":\"caf\xe9\"}").unwrap();
    let run = host.run(&["call", "echo.Echo/Say", "@latin.json"]).await;
    assert!(run.code == 2 && run.stderr.contains("save it as UTF-8"), "{run:?}");
}

#[tokio::test]
async fn token_and_rule_files_may_be_utf16() {
    let host = Host::new();
    fs::write(host.path().join("token"), utf16("0123456789abcdef0123\r\n")).unwrap();
    fs::write(host.path().join("rules.toml"), utf16("[[allow]]\ncallers = [\"*\"]\ncalls = [\"*\"]\n"))
        .unwrap();
    let files = ["--console-token-file", "token", "--authorize", "rules.toml"];
    let node = host.start(&[&["serve", "--console", "echo.Echo"], &files[..]].concat()).await;
    assert!(node.summary["console"].is_string(), "{:#}", node.summary);
    assert_eq!(node.summary["services"][0], "echo.Echo");
}
