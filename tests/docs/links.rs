//! Checks that link targets in the documents exist: files, headings, and source files mentioned by name.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests are in the workspace").to_owned()
}

/// All files of the repository with this extension.
fn files(wanted: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![root()];
    while let Some(directory) = directories.pop() {
        for entry in
            fs::read_dir(&directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()))
        {
            let path = entry.expect("an entry can be read").path();
            let is_hidden = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
            if path.is_dir() {
                if !is_hidden && !path.ends_with("target") {
                    directories.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == wanted) {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

/// The text outside of code blocks.
fn prose(text: &str) -> String {
    let mut is_code = false;
    let outside = |line: &&str| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    };
    text.lines().filter(outside).collect::<Vec<_>>().join("\n")
}

/// The targets of the links in `text`: `](target)`.
fn links(text: &str) -> Vec<String> {
    let text = prose(text).split('`').step_by(2).collect::<Vec<_>>().join("`");
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).collect()
}

/// The source files that `text` mentions in inline code: `wire/frame.rs`.
fn sources(text: &str) -> Vec<String> {
    let is_source = |span: &&str| span.ends_with(".rs") && !span.contains([' ', '*', '<']);
    prose(text).split('`').skip(1).step_by(2).filter(is_source).map(str::to_owned).collect()
}

/// The anchors of the headings in `text`, as GitHub generates them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut occurrences = BTreeMap::new();
    let mut is_code = false;
    let mut anchors = BTreeSet::new();
    for line in text.lines() {
        is_code ^= line.trim_start().starts_with("```");
        let heading = line.trim_start_matches('#');
        if is_code || heading.len() == line.len() || !heading.starts_with(' ') {
            continue;
        }
        let is_allowed = |each: &char| each.is_alphanumeric() || " -_".contains(*each);
        let anchor =
            heading.trim().to_lowercase().chars().filter(is_allowed).collect::<String>().replace(' ', "-");
        let before = occurrences.entry(anchor.clone()).or_insert(0);
        anchors.insert(if *before == 0 { anchor } else { format!("{anchor}-{before}") });
        *before += 1;
    }
    anchors
}

/// Returns the reason why a link is broken, if it is.
fn why_broken(document: &Path, link: &str) -> Option<&'static str> {
    let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let target = match file {
        "" => document.to_owned(),
        file => document.parent().expect("a document is in a directory").join(file),
    };
    if !target.exists() {
        return Some("there is no such file");
    }
    let anchor = anchor?;
    let text = fs::read_to_string(&target).unwrap_or_default();
    (!anchors(&text).contains(anchor)).then_some("there is no such heading")
}

#[test]
fn every_link_leads_to_a_file_and_heading_that_exist() {
    let (mut broken, mut count) = (Vec::new(), 0);
    for document in files("md") {
        let text = fs::read_to_string(&document).expect("a document is text");
        // Skip external links and intra-doc links.
        let is_local = |link: &String| !link.contains("://") && !link.contains("::");
        for link in links(&text).into_iter().filter(is_local) {
            count += 1;
            if let Some(why_broken) = why_broken(&document, &link) {
                let document =
                    document.strip_prefix(root()).expect("the document is in the workspace").display();
                broken.push(format!("{document}: {link}: {why_broken}"));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(count > 50, "only {count} links were checked");
}

#[test]
fn every_source_file_that_a_page_names_exists() {
    // These names are only examples.
    let placeholders = ["foo.rs", "foo/tests.rs", "mod.rs", "tests/mesh.rs"];
    let known = files("rs");
    let (mut missing, mut count) = (Vec::new(), 0);
    for document in files("md") {
        let text = fs::read_to_string(&document).expect("a document is text");
        for source in sources(&text).iter().filter(|source| !placeholders.contains(&source.as_str())) {
            count += 1;
            if !known.iter().any(|file| file.ends_with(source)) {
                let document =
                    document.strip_prefix(root()).expect("the document is in the workspace").display();
                missing.push(format!("{document}: {source}"));
            }
        }
    }
    assert!(missing.is_empty(), "no such source file:\n{}", missing.join("\n"));
    assert!(count > 50, "only {count} source files were checked");
}

#[test]
fn headings_get_the_anchors_of_github() {
    let text = "# Errors\n## `tests/bench/`, and: more\n```sh\n# no heading\n```\n## Errors\n#hash\n";
    assert_eq!(anchors(text), ["errors", "testsbench-and-more", "errors-1"].map(str::to_owned).into());
    assert_eq!(links("[a](b.md#c) and `[d](e)`\n```text\n[f](g)\n```\n![h](i.png)"), ["b.md#c", "i.png"]);
}
