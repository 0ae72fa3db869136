//! A chat over topics, with no central room to relay the lines. A mailbox also subscribes, and stores the
//! history for members that join later.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use qmesh::prelude::*;
use qmesh_services::{
    mailbox::{Embedded, MailboxService, Mailboxes, Settings},
    topics::{Item, Subscription, Topics},
};
use tokio::time::{sleep, timeout};

/// The mailboxes `archive/…` belong to the node `archive`.
const HISTORY: &str = "archive/lobby";
const LOBBY: &str = "chat.lobby";

/// Returns the next line, prefixed with its author's name, which comes from the author's certificate.
async fn next_line(room: &mut Subscription) -> Result<String> {
    match room.next().await? {
        Item::Message(line) => Ok(format!("{}: {}", line.publisher(), str::from_utf8(line.payload())?)),
        // Gaps are reported as items too. A real chat would display the gap and continue.
        gap => bail!("lines are missing: {gap:?}"),
    }
}

/// Waits until the history has `lines` lines, since publishing does not wait for the archive's disk.
async fn history(node: &Node, lines: usize) -> Result<Vec<String>> {
    let mailboxes = Mailboxes::new(node);
    loop {
        // `peek` does not consume messages, so every member reads the same history.
        let stored = mailboxes.peek(HISTORY, 100).await?;
        if stored.len() >= lines {
            let lines = stored.iter().map(|line| {
                let author = line.sender.trim_start_matches("node/");
                Ok(format!("{author}: {}", str::from_utf8(&line.payload)?))
            });
            return lines.collect();
        }
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    // Every node that publishes or subscribes runs its own topics service.
    let builder =
        |name: &str, topics: &Topics| Node::builder(name).identity(identity.clone()).serve(topics.server());
    let [at_archive, at_ada, at_grace, at_edsger] = [(); 4].map(|()| Topics::new());

    let store = Embedded::file(directory.path().join("history.redb"));
    let service = MailboxService::new(store).topics(&at_archive);
    let archive = builder("archive", &at_archive).serve(service.server()).start().await?;
    let settings = Settings::default().topic(LOBBY).receiver("node/*");
    Mailboxes::new(&archive).configure(HISTORY, settings).await?;

    let (ada, grace) = (builder("ada", &at_ada).start().await?, builder("grace", &at_grace).start().await?);
    let (mut ada_hears, mut grace_hears) = (at_ada.subscribe(LOBBY).await?, at_grace.subscribe(LOBBY).await?);
    let mut heard = Vec::new();
    for (author, text) in [(&at_ada, "is the engine running?"), (&at_grace, "it has a moth in it")] {
        let published = author.publish(LOBBY, text.as_bytes()).await?;
        ensure!(published.subscribers == 3, "two members and the mailbox receive each line: {published:?}");
        let line = next_line(&mut ada_hears).await?;
        ensure!(next_line(&mut grace_hears).await? == line, "both members hear {line}");
        println!("live     {line}");
        heard.push(line);
    }
    let elsewhere = at_ada.publish("chat.attic", b"is anybody here?").await?;
    ensure!(elsewhere.nodes == 0, "nothing is sent without subscribers: {elsewhere:?}");

    // A latecomer subscribes before it reads the history, so that it misses no line in between.
    let edsger = builder("edsger", &at_edsger).start().await?;
    let mut edsger_hears = at_edsger.subscribe(LOBBY).await?;
    let mut earlier = timeout(Duration::from_secs(30), history(&edsger, heard.len())).await??;
    for line in &earlier {
        println!("history  {line}");
    }
    // Topics preserve the order of each publisher's messages, but not the order across publishers.
    earlier.sort();
    ensure!(earlier == heard, "the history has every line: {earlier:?}");

    // The chat does not depend on the archive.
    archive.shutdown().await;
    at_grace.publish(LOBBY, b"welcome, edsger").await?;
    let line = next_line(&mut edsger_hears).await?;
    println!("live     {line}");
    ensure!(line == "grace: welcome, edsger", "a latecomer hears only new lines live: {line}");

    tokio::join!(ada.shutdown(), grace.shutdown(), edsger.shutdown());
    Ok(())
}
