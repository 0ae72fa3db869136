//! Terminal output at 80 columns, at narrower widths, and at an unknown size.

use std::num::NonZero;

use crate::host::{Host, names};

/// Enough lines for all that a test prints.
const ROWS: NonZero<u16> = NonZero::new(200).unwrap();

/// Runs a line of shell on a terminal, and returns what the terminal shows. With 0 `columns`, the
/// terminal does not report its size.
async fn screen(host: &Host, columns: u16, line: &str) -> Vec<String> {
    let written = host.on_a_terminal(&format!("stty rows {ROWS} cols {columns}; {line}")).await;
    let columns = NonZero::new(if columns == 0 { 500 } else { columns }).unwrap();
    let mut terminal = vt100::Parser::new(ROWS, columns, 0);
    terminal.process(&written);
    terminal.screen().rows(0, columns.get()).map(|line| line.trim_end().to_owned()).collect()
}

#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn the_demo_removes_its_progress_bars() {
    let host = Host::new();
    std::fs::write(host.path().join("text"), "to be or not to be\n".repeat(400)).unwrap();
    let shown = screen(&host, 80, "qmesh demo text --batch 2 --pace 60").await;
    assert!(!shown.iter().any(|line| line.contains('━') || line.contains('─')), "{shown:#?}");
    assert!(
        shown.iter().any(|line| line.contains("WARN")),
        "the log is printed as well as the bars: {shown:#?}"
    );
    let is_wrapped_by_demo = |line: &&String| !line.contains("WARN") && !line.starts_with("to look at");
    assert!(shown.iter().filter(is_wrapped_by_demo).all(|line| line.chars().count() < 80), "{shown:#?}");
    assert!(shown.iter().any(|line| line.starts_with("verified")), "{shown:#?}");
}

#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn the_startup_summary_precedes_the_log() {
    let host = Host::new();
    let line = "RUST_LOG=qmesh=info qmesh dev --no-mdns & \
                until qmesh health >/dev/null 2>&1; do sleep 0.1; done; kill $!; wait $!";
    let shown = screen(&host, 80, line).await;
    let line_of = |text: &str| {
        let found = shown.iter().position(|line| line.contains(text));
        found.unwrap_or_else(|| panic!("`{text}` is not in {shown:#?}"))
    };
    assert!(line_of("The node dev is running.") < line_of("Its log follows."), "{shown:#?}");
    assert!(line_of("Its log follows.") < line_of(" INFO "), "{shown:#?}");
    assert!(line_of(" started ") < line_of("the node has shut down"), "{shown:#?}");
    let started = format!(r#"  INFO started node="dev" version="{}""#, env!("CARGO_PKG_VERSION"));
    assert!(shown[line_of(" INFO started ")].ends_with(&started), "{shown:#?}");
    assert!(
        !shown.iter().any(|line| line.contains("incarnation=") || line.contains("addresses=")),
        "{shown:#?}"
    );
}

#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn tables_fit_without_splitting_words() {
    let host = Host::new();
    let dev = host.plain_dev().await;
    let address = dev.url();
    let unknown = screen(&host, 0, "qmesh nodes").await;
    assert!(unknown[1].starts_with("dev ") && unknown[1].contains("clock.Clock, echo.Echo"), "{unknown:#?}");
    let usual = screen(&host, 80, "qmesh nodes").await;
    assert!(usual.iter().any(|line| line.contains(address)), "{usual:#?}");
    for command in ["nodes", "services"] {
        let shown = screen(&host, 40, &format!("qmesh {command}")).await;
        let all = screen(&host, 0, &format!("qmesh {command}")).await.join(" ");
        let table = shown.iter().take_while(|line| !line.starts_with('('));
        assert!(table.flat_map(|line| line.split_whitespace()).all(|word| all.contains(word)), "{shown:#?}");
    }
    let tree = screen(&host, 40, "qmesh tree").await;
    assert!(tree.iter().any(|line| line.starts_with("├─ service/clock.Clock  ")), "{tree:#?}");
}

#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn errors_are_wrapped_at_word_boundaries() {
    let host = Host::new();
    let call = "qmesh call echo.Echo/Say hello";
    let all = screen(&host, 0, call).await.join(" ");
    assert!(all.contains("put the JSON in single quotes"), "{all}");
    for line in [call, "qmesh serve echo.Ego", "qmesh call echo.Echo/Say --timeout 1,000ms"] {
        let all = screen(&host, 0, line).await.join(" ");
        let shown = screen(&host, 50, line).await;
        let words = shown.iter().flat_map(|line| line.split_whitespace());
        assert!(words.eq(all.split_whitespace()), "{shown:#?}");
    }
}

#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn a_limited_terminal_gets_no_colours_and_no_dashboard() {
    let host = Host::new();
    let _dev = host.dev().await;
    let written = host.on_a_terminal("TERM=dumb qmesh nodes").await;
    assert!(!written.contains(&b'\x1b') && written.starts_with(b"NODE"), "{}", written.escape_ascii());
    let top = screen(&host, 0, "qmesh top").await;
    assert!(
        top[0].contains("needs the terminal size") && top[1].contains("stty cols 80"),
        "{:#?}",
        &top[..2]
    );
}

#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn times_are_in_the_local_time_zone() {
    let host = Host::new();
    let _dev = host.dev().await;
    let at = |shown: &[String]| shown[0].split("  ").next().unwrap().to_owned();
    let east = at(&screen(&host, 80, "TZ='<+05>-5' qmesh events --kind started").await);
    let west = at(&screen(&host, 80, "TZ='<-03>3' qmesh events --kind started").await);
    assert!(east.ends_with("+05") && west.ends_with("-03"), "{east} {west}");
    let hour = |at: &str| at.split([' ', ':']).nth(1).unwrap().parse::<u32>().unwrap();
    assert_eq!((hour(&east) + 24 - hour(&west)) % 24, 8, "{east} {west}");
    // The time zone does not affect JSON output.
    assert_eq!(names(&host.json(&["nodes"]).await, "name"), ["dev"]);
}
