//! The input of `qmesh call`: arguments and streams.

use std::fs;

use crate::host::Host;

const UTF16: fn(u16) -> [u8; 2] = u16::to_le_bytes;

/// A text as Windows shells save it.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(UTF16).collect()
}

#[tokio::test]
async fn arguments_are_read_however_they_were_saved() {
    let host = Host::new();
    let _dev = host.dev().await;
    let json = "{\r\n  \"text\": \"hällo\"\r\n}\r\n";
    for saved in [json.as_bytes().to_vec(), format!("\u{feff}{json}").into_bytes(), utf16(json)] {
        fs::write(host.path().join("args.json"), &saved).unwrap();
        for arguments in [&["@args.json"] as &[&str], &["-"], &[]] {
            let call = [&["call", "echo.Echo/Say"], arguments].concat();
            let ran = host.run_with_bytes(&call, &saved).await;
            assert_eq!((ran.code, ran.stdout.as_str()), (0, "\"hällo\"\n"), "{arguments:?}: {ran:?}");
        }
    }
    // A method without arguments must not consume the standard input of an enclosing shell loop.
    let ran = host.run_with_input(&["call", "clock.Clock/Now"], "no JSON").await;
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[tokio::test]
async fn a_stream_of_values_needs_no_lines() {
    let host = Host::new();
    let _dev = host.dev().await;
    // The last input consists of two joined files.
    for input in ["\"one\" \"two\"", "\"one\"\"two\"", "\u{feff}\"one\"\r\n\u{feff}\"two\"\r\n"] {
        for saved in [input.as_bytes().to_vec(), utf16(input)] {
            let ran = host.run_with_bytes(&["call", "echo.Echo/Repeat"], &saved).await;
            assert_eq!((ran.code, ran.stdout.as_str()), (0, "\"one\"\n\"two\"\n"), "{input:?}: {ran:?}");
        }
    }
    let listed = host.run_with_input(&["call", "echo.Echo/Repeat"], "[\"one\",\n\"two\"]").await;
    for part in ["it may have run", "jq -c '.[]'"] {
        assert!(listed.code == 7 && listed.stderr.contains(part), "{listed:?}");
    }
    // The service has handled two items before the wrong one.
    let number = host.run_with_input(&["call", "echo.Echo/Repeat"], "\"one\" \"two\" 5").await;
    assert_eq!(number.code, 7, "{number:?}");
    let typed = host.run(&["call", "echo.Echo/Repeat", r#"{"texts":["a","b"]}"#]).await;
    assert!(typed.code == 2 && typed.stderr.contains("`texts` is a stream"), "{typed:?}");
}

#[tokio::test]
async fn what_arrived_instead_of_json_is_shown() {
    let host = Host::new();
    for (arrived, part) in [
        ("'{text:hello}'", "passes it on"),
        ("{“text”:“hello”}", "JSON uses \" as quotes"),
        (r#"{"text":"a","text":"b"}"#, "`text` appears twice"),
        ("{} {}", "more text follows it: {}"),
    ] {
        let ran = host.run(&["call", "echo.Echo/Say", arrived]).await;
        assert_eq!(ran.code, 2, "{ran:?}");
        for part in [part, "@FILE"] {
            assert!(ran.stderr.contains(part), "`{part}` is not in {}", ran.stderr);
        }
    }
    let ran = host.run_with_bytes(&["call", "echo.Echo/Say", "@latin.json"], b"").await;
    assert!(ran.code == 2 && ran.stderr.contains("cannot read the arguments in latin.json"), "{ran:?}");
    fs::write(host.path().join("latin.json"), b"{\"text\":\"caf\xe9\"}").unwrap();
    let ran = host.run(&["call", "echo.Echo/Say", "@latin.json"]).await;
    assert!(ran.code == 2 && ran.stderr.contains("save it as UTF-8"), "{ran:?}");
}

#[tokio::test]
async fn a_token_and_rules_are_read_however_they_were_saved() {
    let host = Host::new();
    fs::write(host.path().join("token"), utf16("0123456789abcdef0123\r\n")).unwrap();
    fs::write(host.path().join("rules.toml"), utf16("[[allow]]\ncallers = [\"*\"]\ncalls = [\"*\"]\n"))
        .unwrap();
    let files = ["--console-token-file", "token", "--authorize", "rules.toml"];
    let node = host.start(&[&["serve", "--console", "echo.Echo"], &files[..]].concat()).await;
    assert!(node.about["console"].is_string(), "{:#}", node.about);
    assert_eq!(node.about["services"][0], "echo.Echo");
}
