//! Streams a file to a service in chunks, using constant memory. Both sides track the progress and compute a
//! checksum. An interrupted copy leaves no partial file behind.

#![expect(clippy::print_stdout, reason = "examples print their results")]

mod store;

use std::path::Path;

use anyhow::{Result, ensure};
use qmesh::{prelude::*, stream};
use tokio::{
    fs::{self, File},
    io::{AsyncReadExt, AsyncWriteExt},
};
use xxhash_rust::xxh3::Xxh3Default;

use store::{Folder, Piece, StoreClient, StoreServer};

const PIECE_BYTES: usize = 64 * 1024;
const FILE_BYTES: usize = 64 * 1024 * 1024;

/// Sends the first `limit` bytes of a file. If that is the whole file, sends the checksum too.
async fn send(path: &Path, limit: usize, to: Sender<Piece>) -> Result<()> {
    let (mut file, mut hasher, mut sent) = (File::open(path).await?, Xxh3Default::new(), 0);
    while sent < limit {
        let mut piece = vec![0; PIECE_BYTES];
        let read = file.read(&mut piece).await?;
        if read == 0 {
            to.send(Piece::Checksum(hasher.digest())).await?;
            to.finish();
            return Ok(());
        }
        piece.truncate(read);
        hasher.update(&piece);
        sent += read;
        to.send(Piece::Bytes(piece.into())).await?;
    }
    println!("stopped after {sent} bytes");
    Ok(()) // without `finish`, so the stream is aborted
}

/// Copies a file. If `limit` is less than the file size, the copy is aborted after `limit` bytes.
async fn copy(store: &StoreClient, path: &Path, name: &str, limit: usize) -> Result<()> {
    let (to, pieces) = stream(1);
    let mut progress = store.put(name, pieces).await?;
    let print_progress = async {
        let mut reported = 0;
        while let Some(stored) = progress.recv().await? {
            if stored >= reported + FILE_BYTES as u64 / 4 {
                reported = stored;
                println!("{} of {} MB are stored", stored >> 20, FILE_BYTES >> 20);
            }
        }
        // This stream finishes without an error only if the checksum matched and the file is stored.
        anyhow::Ok(())
    };
    tokio::try_join!(send(path, limit, to), print_progress).map(drop)
}

/// Returns the peak memory use of this process in bytes, if the operating system reports it.
fn peak_memory() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<usize>().ok()? * 1024)
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    let stored_in = directory.path().join("kept");
    fs::create_dir(&stored_in).await?;
    let folder = stored_in.clone();
    let server = StoreServer::new(move || Folder(folder.clone()));
    let archive = Node::builder("archive").identity(identity.clone()).serve(server).start().await?;
    let sender = Node::builder("desk").identity(identity).start().await?;
    let store = sender.client::<StoreClient>();

    let original = directory.path().join("original");
    let mut file = File::create(&original).await?;
    for number in 0..FILE_BYTES / PIECE_BYTES {
        file.write_all(&vec![u8::try_from(number % 251)?; PIECE_BYTES]).await?;
    }
    file.sync_all().await?;

    let before = peak_memory();
    copy(&store, &original, "whole", usize::MAX).await?;
    ensure!(checksum(&stored_in.join("whole")).await? == checksum(&original).await?, "the copy is identical");
    println!("the copy is complete: the checksums match");
    if let (Some(before), Some(after)) = (before, peak_memory()) {
        println!("both sides together used {} MB of memory", (after - before) >> 20);
        ensure!(after - before < FILE_BYTES / 2, "neither side buffers the file");
    }

    let error = copy(&store, &original, "half", FILE_BYTES / 2).await.expect_err("a partial copy fails");
    println!("the aborted copy: {error:#}");
    let mut names = fs::read_dir(&stored_in).await?;
    while let Some(entry) = names.next_entry().await? {
        ensure!(entry.file_name() == "whole", "{:?} was left behind", entry.file_name());
    }

    sender.shutdown().await;
    archive.shutdown().await;
    Ok(())
}

async fn checksum(path: &Path) -> Result<u64> {
    let (mut file, mut hasher, mut piece) =
        (File::open(path).await?, Xxh3Default::new(), vec![0; PIECE_BYTES]);
    loop {
        match file.read(&mut piece).await? {
            0 => return Ok(hasher.digest()),
            read => hasher.update(&piece[..read]),
        }
    }
}
