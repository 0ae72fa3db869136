//! Errors in a `.proto` file or in the build script are reported with their location.

#![expect(clippy::unwrap_used, reason = "a failing helper should fail the test")]

use qmesh_build::{BuildError, Protos};

/// Builds a `shop.proto` that contains `lines` from its third line on, and returns the error.
fn error(lines: &str, configure: impl FnOnce(Protos) -> Protos) -> String {
    let folder = tempfile::tempdir().unwrap();
    let file = format!("syntax = \"proto3\";\npackage shop;\n{lines}\nmessage Item {{}}\n");
    std::fs::write(folder.path().join("shop.proto"), file).unwrap();
    std::fs::write(folder.path().join("broken.proto"), "syntax = \"proto3\";\n\n\n\nmessage {}\n").unwrap();
    let error = configure(Protos::new(folder.path()).file("shop.proto")).write("shop").unwrap_err();
    // Format with `Debug`, as a build script does.
    format!("{error:?}")
}

#[test]
fn a_wrong_file_is_reported_with_its_line() {
    for (lines, place, problem) in [
        ("message Cart {\n  string name = ;\n}", "shop.proto:4:17:", "expected"),
        ("message Cart {\n  Missing item = 1;\n}", "shop.proto:4:3:", "'Missing' is not defined"),
        ("message Cart {\n  string a = 1;\n  string b = 1;\n}", "shop.proto:5:14:", "already used"),
        ("import \"missing.proto\";", "shop.proto:3:1:", "missing.proto"),
        ("import \"broken.proto\";", "broken.proto:5:9:", "expected"),
        ("service Cart {\n  rpc Local(Item) returns (Item);\n}", "shop.proto:4:3:", "rename `Local`"),
        (
            "service Cart {\n  rpc GetURL(Item) returns (Item);\n  rpc GetUrl(Item) returns (Item);\n}",
            "shop.proto:5:3:",
            "two methods would be `get_url`",
        ),
        (
            "message CartClient {}\nservice Cart {\n  rpc Add(Item) returns (Item);\n}",
            "shop.proto:4:1:",
            "needs the name `CartClient`",
        ),
    ] {
        let error = error(lines, |protos| protos);
        assert!(error.starts_with(place) && error.contains(problem), "{error}");
    }
}

#[test]
fn a_wrong_name_in_the_build_script_is_reported() {
    let service = "service Cart { rpc Add(Item) returns (Item); }";
    let unknown = error(service, |protos| protos.shared("shop.Cart.Ad"));
    assert!(
        unknown.contains("no service or method `shop.Cart.Ad`") && unknown.ends_with("shop.Cart"),
        "{unknown}"
    );
    let missing = error(service, |protos| protos.file("cart.proto"));
    assert!(missing.starts_with("cart.proto is not in ["), "{missing}");
    assert!(matches!(Protos::new(".").write("shop"), Err(BuildError::NoFiles)));
}
