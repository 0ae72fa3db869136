//! A batcher collects calls, and answers them all after one write. It writes when the batch is full, or when
//! its first call has waited long enough. The write runs in a pipe, so the actor takes further calls meanwhile.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::{io, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use qmesh::{Later, ReplyTo, Timer, prelude::*};
use tokio::{fs::File, io::AsyncWriteExt, sync::Mutex, time::Instant};

const BATCH_MAX: usize = 3;
const WAIT_MAX: Duration = Duration::from_millis(500);

#[qmesh::service(name = "batcher.Journal")]
trait Journal {
    /// Returns once the word is on disk.
    async fn append(&mut self, cx: &Context, word: String) -> Later<Result<(), WriteFailed>>;
    /// Returns the number of words on disk.
    async fn stored(&self) -> usize;
}

#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("the write failed: {0}")]
struct WriteFailed(String);

type Reply = ReplyTo<Result<(), WriteFailed>>;

struct Batcher {
    file: Arc<Mutex<File>>,
    batch: Batch,
    stored: usize,
}

#[derive(Default)]
struct Batch {
    words: Vec<String>,
    replies: Vec<Reply>,
    /// Dropped with the batch, so it cannot flush the next one.
    timeout: Timer,
}

impl Journal for Batcher {
    async fn append(&mut self, cx: &Context, word: String) -> Later<Result<(), WriteFailed>> {
        let (reply, later) = qmesh::later();
        self.batch.words.push(word);
        self.batch.replies.push(reply);
        match self.batch.words.len() {
            BATCH_MAX => self.flush(cx),
            1 => self.batch.timeout = cx.myself(self).after(WAIT_MAX, Self::flush),
            _ => {}
        }
        later
    }

    async fn stored(&self) -> usize {
        self.stored
    }
}

impl Batcher {
    fn flush(&mut self, cx: &Context) {
        let Batch { words, replies, .. } = std::mem::take(&mut self.batch);
        let file = Arc::clone(&self.file);
        let write = async move { (write_line(&file, &words).await, replies) };
        cx.myself(self).pipe(write, Self::answer).detach();
    }

    fn answer(&mut self, _cx: &Context, (written, replies): (io::Result<()>, Vec<Reply>)) {
        let result = written.map_err(|error| WriteFailed(error.to_string()));
        if result.is_ok() {
            self.stored += replies.len();
        }
        for reply in replies {
            // A caller that gave up needs no answer.
            let _is_sent = reply.send(result.clone());
        }
    }
}

async fn write_line(file: &Mutex<File>, words: &[String]) -> io::Result<()> {
    let mut file = file.lock().await;
    file.write_all(format!("{}\n", words.join(" ")).as_bytes()).await?;
    file.flush().await?;
    file.sync_data().await
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("journal");
    let disk = Arc::new(Mutex::new(File::create(&path).await?));
    let file = Arc::clone(&disk);
    let batcher = move || Batcher { file: Arc::clone(&file), batch: Batch::default(), stored: 0 };
    let journal = JournalClient::local(JournalServer::new(batcher)).await?;

    // Three words fill a batch. Its write cannot finish while the disk is busy, but the actor still answers.
    let start = Instant::now();
    let busy = disk.lock().await;
    let appends = try_join_all(["one", "two", "three", "four"].map(|word| journal.append(word)));
    let meanwhile = async {
        let stored = journal.stored().await;
        drop(busy);
        stored
    };
    let (appended, stored_meanwhile) = tokio::join!(biased; appends, meanwhile);
    appended?;
    ensure!(stored_meanwhile? == 0);

    ensure!(start.elapsed() >= WAIT_MAX, "the fourth word waits for others");
    ensure!(journal.stored().await? == 4);
    let writes = tokio::fs::read_to_string(&path).await?;
    print!("Each line is one write:\n{writes}");
    ensure!(writes == "one two three\nfour\n");
    Ok(())
}
