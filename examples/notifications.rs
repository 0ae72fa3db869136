//! Notifications wait in a mailbox while their receiver is offline, and survive a restart of the node that
//! stores them.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use anyhow::{Result, ensure};
use qmesh::prelude::*;
use qmesh_services::mailbox::{Durability, Embedded, MailboxService, Mailboxes, Message};

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    let builder = |name: &str| Node::builder(name).identity(identity.clone());
    let start_post = async || {
        let store = Embedded::file(directory.path().join("mailboxes.redb"));
        builder("post").serve(MailboxService::new(store).server()).start().await
    };

    // The mailbox `notifier` belongs to the node of that name, which is not running yet.
    let (post, shop) = (start_post().await?, builder("shop").start().await?);
    let outgoing = Mailboxes::new(&shop);
    let notification = |id: &str, address: &str, text: &'static str| {
        Message::to("notifier", text).id(id).header("address", address)
    };
    let paid = notification("7-paid", "ada@example.org", "order 7 is paid");
    let misaddressed = notification("8-paid", "grace", "order 8 is paid");
    let shipped = notification("7-shipped", "ada@example.org", "order 7 is on its way");
    for message in [paid.clone(), misaddressed, shipped] {
        let receipt = outgoing.send(message).await?;
        println!("{} is on the disk of {}", receipt.id, receipt.node);
        ensure!(receipt.durability == Durability::Synced, "the message should be synced: {receipt:?}");
    }

    // A sender that is unsure of the outcome can resend: messages are deduplicated by id.
    ensure!(outgoing.send(paid).await?.is_repeat, "the mailbox detects the duplicate");
    shop.shutdown().await;
    post.shutdown().await;
    let post = start_post().await?;
    println!("the shop has left, and post has restarted");

    let notifier = builder("notifier").start().await?;
    let incoming = Mailboxes::new(&notifier);
    let mut deliveries = incoming.receive("notifier").await?;
    let mut notified = Vec::new();
    for _ in 0..3 {
        // A message stays in the mailbox until it is acknowledged. If the notifier crashes here, the message
        // is redelivered.
        let delivery = deliveries.next().await?;
        let text = String::from_utf8(delivery.payload.to_vec())?;
        if let Some(address) = delivery.headers.get("address").filter(|address| address.contains('@')) {
            println!("to {address}, from {}: {text}", delivery.sender);
            notified.push(text);
            delivery.ack().await?;
        } else {
            // Retrying would not help. For a transient error, `fail` redelivers the message later.
            delivery.reject("the address is not valid").await?;
        }
    }
    deliveries.close().await;
    ensure!(notified == ["order 7 is paid", "order 7 is on its way"], "each once, in order: {notified:?}");
    ensure!(incoming.peek("notifier", 10).await?.is_empty(), "the mailbox is empty");

    // A rejected message is kept as a dead letter, with the reason.
    let letters = incoming.peek("notifier.dead", 10).await?;
    let dead: Vec<_> =
        letters.iter().filter_map(|letter| Some((&*letter.id, &*letter.dead.as_ref()?.detail))).collect();
    println!("dead letters: {dead:?}");
    ensure!(dead == [("8-paid", "the address is not valid")], "one message was rejected: {dead:?}");

    notifier.shutdown().await;
    post.shutdown().await;
    Ok(())
}
