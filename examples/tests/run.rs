//! Runs every example to completion. The examples contain their own assertions.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use qmesh_test_support::process::Subprocess;

/// Returns the directory of the built examples, which is next to the directory of this test binary.
fn built() -> Result<PathBuf> {
    let test = env::current_exe()?;
    let folder = test.ancestors().nth(2).context("a test lies two folders deep")?;
    Ok(folder.join("examples"))
}

/// Returns the source files of an example, which is either one file or a directory.
fn files(source: &Path) -> Result<Vec<PathBuf>> {
    if source.is_file() {
        return Ok(vec![source.to_owned()]);
    }
    Ok(std::fs::read_dir(source)?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?)
}

#[test]
fn every_example_shows_what_it_says() -> Result<()> {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let mut examples = 0;
    for source in std::fs::read_dir(sources)? {
        let source = source?.path();
        let name = source.file_stem().context("a file has a name")?;
        for file in files(&source)? {
            let lines = std::fs::read_to_string(&file)?.lines().count();
            ensure!(lines <= 120, "{} has {lines} lines; one idea takes 120 at most", file.display());
        }
        let ran =
            Command::new(built()?.join(name)).output().with_context(|| format!("{}", source.display()))?;
        ensure!(ran.status.success(), "{}: {}", source.display(), String::from_utf8_lossy(&ran.stderr));
        examples += 1;
    }
    ensure!(examples >= 10, "only {examples} examples");
    Ok(())
}

fn chat(arguments: &[&str]) -> Result<Subprocess> {
    let mut command = tokio::process::Command::new(built()?.join("chat"));
    Ok(Subprocess::start(command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped())))
}

/// Checks the next line that an example prints.
async fn prints(example: &mut Subprocess, wanted: &str) -> Result<()> {
    let line = example.hear().await.unwrap_or_default();
    ensure!(line.contains(wanted), "{line:?} instead of {wanted:?}");
    Ok(())
}

#[tokio::test]
async fn a_room_is_joined_by_hand() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path().to_str().context("a path in letters")?;
    let mut room = chat(&["serve", directory])?;
    prints(&mut room, "the room is open").await?;
    let mut ada = chat(&["join", "ada", directory])?;
    prints(&mut ada, "ada is in the room").await?;
    let mut grace = chat(&["join", "grace", directory])?;
    prints(&mut grace, "grace is in the room").await?;
    ada.say("hello").await;
    prints(&mut grace, "ada: hello").await?;
    grace.say("who is there?").await;
    prints(&mut ada, "grace: who is there?").await?;
    assert_eq!(ada.ended().await.code, 0);
    assert_eq!(room.ended().await.code, 0);
    prints(&mut grace, "the room is closed").await?;
    assert_eq!(grace.ended().await.code, 0);
    Ok(())
}
