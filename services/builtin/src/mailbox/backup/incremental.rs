//! Copies the mailboxes in several passes, of which each reads only the new messages. The last pass is therefore short
//! enough to run while durable services hold their commits.
//!
//! A backup has the records of each mailbox together, so the passes go to a spool, and the backup is written from that.

use std::{collections::BTreeMap, io::SeekFrom, ops::Range};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncSeek, AsyncSeekExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::mailbox::{
    Seq,
    backup::{
        BackupError, Backups, Contents,
        format::Writer,
        protocol::{Copied, Page, REMAINING_MAX, outline},
        record::Record,
        survey::{RetryDeadline, Survey},
        transport::Transport,
    },
};

/// The messages that the passes so far have read. Not a stable interface.
#[expect(missing_debug_implementations, reason = "only the command line uses it")]
pub struct Spool<F> {
    file: F,
    bytes: u64,
    mailboxes: BTreeMap<String, Spooled>,
    /// The instances before the first pass.
    survey: Survey,
}

/// One mailbox in the spool.
#[derive(Default)]
struct Spooled {
    /// From the latest pass.
    settings: Option<Record>,
    /// Each is a JSON array of messages.
    pieces: Vec<Range<u64>>,
    last: Seq,
    /// What the latest pass knows about the messages of earlier ones: their last, and the first that remain.
    earlier: Option<(Seq, Vec<Seq>)>,
}

impl<T: Transport> Backups<T> {
    /// Waits until all instances are available, and begins a copy in an empty `file`.
    #[doc(hidden)]
    pub async fn spool<F>(&mut self, file: F) -> Result<Spool<F>, BackupError> {
        let survey = self.survey(&mut RetryDeadline::default()).await?;
        Ok(Spool { file, bytes: 0, mailboxes: BTreeMap::new(), survey })
    }

    /// Adds the messages that the spool lacks.
    #[doc(hidden)]
    pub async fn update<F: AsyncWrite + Unpin>(&mut self, spool: &mut Spool<F>) -> Result<(), BackupError> {
        let mut pass = Box::pin(self.begin_pass()).await?;
        spool.check_order(&pass.survey)?;
        // A mailbox that this pass does not list has no rows left.
        let mut earlier = std::mem::take(&mut spool.mailboxes);
        loop {
            let copied = |name: &str| earlier.get(name).map(Spooled::copied);
            let Some((_, Page { records, remaining, .. })) = self.next_page(&mut pass, copied).await? else {
                return spool.check_order(&pass.survey);
            };
            for (name, remaining) in remaining {
                let Some(Spooled { pieces, last, earlier, .. }) = earlier.remove(&name) else { continue };
                let earlier = remaining.or_else(|| Some(earlier?.1)).map(|remaining| (last, remaining));
                spool.mailboxes.insert(name, Spooled { settings: None, pieces, last, earlier });
            }
            for records in records.chunk_by(|one, next| one.position().0 == next.position().0) {
                spool.append(records).await?;
            }
        }
    }
}

impl<F> Spool<F> {
    /// Fails if a mailbox may have got a message that precedes the last one in the spool.
    fn check_order(&self, now: &Survey) -> Result<(), BackupError> {
        if let Some(node) = now.view.lost_since(&self.survey.view) {
            return Err(BackupError::Lost(node.clone()));
        }
        if now.order_epochs == self.survey.order_epochs { Ok(()) } else { Err(BackupError::Moved) }
    }

    /// Adds records of one mailbox.
    async fn append(&mut self, mut records: &[Record]) -> Result<(), BackupError>
    where
        F: AsyncWrite + Unpin,
    {
        if let [settings @ Record::Settings { mailbox, .. }, messages @ ..] = records {
            self.mailboxes.entry(mailbox.clone()).or_default().settings = Some(settings.clone());
            records = messages;
        }
        let Some((mailbox, last)) = records.last().map(Record::position) else { return Ok(()) };
        let json = serde_json::to_vec(records).expect("records serialize as JSON");
        self.file.write_all(&json).await?;
        let spooled = self.mailboxes.entry(mailbox.to_owned()).or_default();
        spooled.pieces.push(self.bytes..self.bytes + json.len() as u64);
        spooled.last = last;
        self.bytes += json.len() as u64;
        Ok(())
    }

    /// Writes the backup, and flushes `output`.
    ///
    /// # Errors
    /// The spool cannot be read, or the backup cannot be written.
    pub async fn write(mut self, mut output: impl AsyncWrite + Unpin) -> Result<Contents, BackupError>
    where
        F: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
    {
        self.file.flush().await?;
        let (mut writer, mut json) = (Writer::new(rand::random(), self.survey.unix_ms), Vec::new());
        for spooled in self.mailboxes.values() {
            spooled.settings.iter().try_for_each(|it| writer.add(it)).map_err(std::io::Error::other)?;
            for piece in &spooled.pieces {
                json.clear();
                self.file.seek(SeekFrom::Start(piece.start)).await?;
                (&mut self.file).take(piece.end - piece.start).read_to_end(&mut json).await?;
                // The parser's message could quote a payload.
                let damaged = |_why| std::io::Error::other("the spool of the backup is damaged");
                let records: Vec<Record> = serde_json::from_slice(&json).map_err(damaged)?;
                for record in records.iter().filter(|record| spooled.may_remain(record.position().1)) {
                    writer.add(record).map_err(std::io::Error::other)?;
                }
                output.write_all(&writer.take()).await?;
            }
        }
        writer.finish();
        output.write_all(&writer.take()).await?;
        output.flush().await?;
        Ok(writer.contents())
    }
}

impl Spooled {
    fn copied(&self) -> Copied {
        Copied { last: self.last, listed: self.earlier.as_ref().map(|(_, remaining)| outline(remaining)) }
    }

    /// `false` for a message that is known to have been deleted before the latest pass.
    fn may_remain(&self, seq: Seq) -> bool {
        let Some((last, remaining)) = &self.earlier else { return true };
        let is_beyond_list = remaining.len() == REMAINING_MAX && remaining.last() < Some(&seq);
        seq > *last || is_beyond_list || remaining.binary_search(&seq).is_ok()
    }
}
