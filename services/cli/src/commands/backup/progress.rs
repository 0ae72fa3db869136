//! Shows how much of a backup has been written.

use std::{io, path::Path, time::Duration};

use indicatif::{HumanBytes, ProgressBar};
use qmesh_terminal::output::{self, OutputFormat};
use tokio::time::{Instant, sleep};

/// How often a terminal shows the progress.
const PROGRESS_REDRAW: Duration = Duration::from_millis(200);
/// How often a log gets a line about it.
const PROGRESS_NOTICE_INTERVAL: Duration = Duration::from_secs(5);

/// Shows the size of `directory` until it is dropped.
pub(super) async fn show(directory: &Path, output: OutputFormat) -> ! {
    let is_drawn = output == OutputFormat::Table && output::is_drawn_on(&io::stderr());
    let (spinner, started) = (is_drawn.then(ProgressBar::new_spinner), Instant::now());
    loop {
        sleep(if is_drawn { PROGRESS_REDRAW } else { PROGRESS_NOTICE_INTERVAL }).await;
        let written = size_of(directory).map_or_else(|why| why.to_string(), |it| HumanBytes(it).to_string());
        let text = format!("written after {} s: {written}", started.elapsed().as_secs());
        match &spinner {
            Some(spinner) => spinner.set_message(text),
            None => output::notice(&text, output),
        }
    }
}

fn size_of(directory: &Path) -> io::Result<u64> {
    directory.read_dir()?.map(|file| Ok(file?.metadata()?.len())).sum()
}
