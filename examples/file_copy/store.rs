//! The store: a service that stores files atomically.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use qmesh::{Reason, prelude::*, stream};
use tokio::{
    fs::{self, File},
    io::AsyncWriteExt,
};
use xxhash_rust::xxh3::Xxh3Default;

/// Stores files.
#[qmesh::service(name = "copy.Store")]
pub(crate) trait Store {
    /// Stores a file under `name`. The returned stream reports the number of bytes written so far.
    async fn put(&self, cx: &Context, name: String, pieces: Receiver<Piece>) -> Receiver<u64>;
}

/// A piece of a file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Piece {
    /// The next bytes.
    Bytes(Bytes),
    /// The end of the file, with the checksum of all bytes.
    Checksum(u64),
}

/// Stores the files in a directory.
#[derive(Debug)]
pub(crate) struct Folder(pub(crate) PathBuf);

impl Store for Folder {
    async fn put(&self, cx: &Context, name: String, pieces: Receiver<Piece>) -> Receiver<u64> {
        let (to, progress) = stream(1);
        let (partial, complete) = (self.0.join(format!(".{name}.part")), self.0.join(name));
        cx.spawn(async move {
            let stored = match write(&partial, pieces, &to).await {
                Ok(()) => fs::rename(&partial, complete).await,
                Err(error) => Err(error),
            };
            match stored {
                // Finishing this stream signals to the client that the file is stored.
                Ok(()) => to.finish(),
                Err(error) => {
                    drop(fs::remove_file(&partial).await);
                    to.fail(Failure::new(Outcome::Unknown, Reason::Cancelled, error.to_string()));
                }
            }
        });
        progress
    }
}

/// Writes the pieces to a file. The file is complete if this returns `Ok`.
async fn write(partial: &Path, mut pieces: Receiver<Piece>, progress: &Sender<u64>) -> io::Result<()> {
    let (mut file, mut hasher, mut written) = (File::create(partial).await?, Xxh3Default::new(), 0);
    // An aborted stream yields an error, so it cannot be mistaken for the end of the file.
    while let Some(piece) =
        pieces.recv().await.map_err(|error| io::Error::other(error.detail().to_owned()))?
    {
        match piece {
            Piece::Bytes(bytes) => {
                file.write_all(&bytes).await?;
                hasher.update(&bytes);
                written += bytes.len() as u64;
                // Keep copying even if the client has stopped reading the progress.
                drop(progress.try_send(written));
            }
            Piece::Checksum(expected) if expected == hasher.digest() => return file.sync_all().await,
            Piece::Checksum(_) => break,
        }
    }
    Err(io::Error::other("the checksum differs, or is missing"))
}
