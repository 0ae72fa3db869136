//! `qmesh top`: a live dashboard of the mesh.

use std::{
    io::{self, IsTerminal as _},
    mem::DropGuard,
    process::ExitCode,
    thread,
    time::Duration,
};

use qmesh::diagnostics::{
    ControlClient, Finding,
    rates::{MeshRates, Window},
};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat},
    text,
};
use ratatui::{
    DefaultTerminal,
    crossterm::event::{self, Event, KeyEventKind},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    connect::Target,
    top::{self, KeyAction, ViewState},
};

/// Refresh interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two diagnoses.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(3);
/// Capacity of the queue of screen updates.
const UPDATES_MAX: usize = 64;
/// Interval at which the keyboard thread checks whether it should exit.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Shows the dashboard until the user quits, or prints one snapshot as JSON.
///
/// # Errors
/// No node responds, or there is no terminal.
pub(crate) async fn run(target: Target, output: OutputFormat) -> anyhow::Result<ExitCode> {
    if output == OutputFormat::Json {
        return print_snapshot(&target).await;
    }
    if !output::is_drawn_on(&io::stdout()) || !io::stdin().is_terminal() {
        let hint = format!("for a one-second snapshot as JSON: {} top -o json", text::program());
        return Err(Problem::usage("`qmesh top` needs a terminal".to_owned()).hint(hint).into());
    }
    if output::terminal_width().is_none() {
        let what = "`qmesh top` needs the terminal size, but this terminal does not report it";
        return Err(Problem::usage(what).hint("set the size, for example: stty cols 80 rows 24").into());
    }
    let mut client = target.connect().await?;
    // The `Window` holds the nodes' recent reports, from which the rates are computed.
    let mut window = Window::new();
    let first = client.rates(&mut window).await?;
    let mut screen = DropGuard::new(ratatui::try_init()?, |_screen| ratatui::restore());
    let poll_both = async |sender: mpsc::Sender<Update>| {
        tokio::join!(
            poll_rates(client, window, &target, sender.clone()),
            Box::pin(poll_findings(&target, sender))
        );
    };
    show(&mut screen, poll_both, first).await?;
    Ok(ExitCode::SUCCESS)
}

/// The output of `-o json`.
#[derive(serde::Serialize)]
struct SnapshotJson {
    #[serde(flatten)]
    rates: MeshRates,
    findings: Vec<Finding>,
}

async fn print_snapshot(target: &Target) -> anyhow::Result<ExitCode> {
    let mut client = target.connect().await?;
    let mut window = Window::new();
    client.rates(&mut window).await?;
    sleep(REFRESH_INTERVAL).await;
    let rates = client.rates(&mut window).await?;
    let findings = client.diagnose().await?.findings;
    client.close().await;
    output::json(&SnapshotJson { rates, findings })?;
    Ok(ExitCode::SUCCESS)
}

/// An event that updates the screen.
enum Update {
    Key(Event),
    Rates(Result<Box<MeshRates>, String>),
    Findings(Result<Vec<Finding>, String>),
}

async fn show(
    terminal: &mut DefaultTerminal,
    poller: impl AsyncFnOnce(mpsc::Sender<Update>),
    mut rates: MeshRates,
) -> anyhow::Result<()> {
    let (sender, mut updates) = mpsc::channel(UPDATES_MAX);
    let keys = sender.clone();
    thread::spawn(move || read_keys(&keys));
    let poller = poller(sender);
    tokio::pin!(poller);
    let mut view = ViewState::new();
    let has_colours = output::has_colours(&io::stdout());
    loop {
        terminal.draw(|frame| {
            top::draw(frame, &view, &rates);
            if !has_colours {
                top::strip_colours(frame);
            }
        })?;
        let next = tokio::select! {
            biased;
            next = updates.recv() => next,
            () = &mut poller => None,
        };
        match next {
            None => return Ok(()),
            Some(Update::Key(Event::Key(key))) if key.kind != KeyEventKind::Release => {
                if view.press(key, &rates) == KeyAction::Quit {
                    return Ok(());
                }
            }
            Some(Update::Key(_)) => {}
            Some(Update::Rates(Err(why))) => view.record_error(why),
            Some(Update::Rates(Ok(newer))) if !view.is_paused() => {
                view.record_snapshot(&newer);
                rates = *newer;
            }
            Some(Update::Findings(found)) if !view.is_paused() => view.record_findings(found),
            Some(Update::Rates(Ok(_)) | Update::Findings(_)) => {}
        }
    }
}

/// Polls the mesh every second, and switches to another node if the connection is lost.
async fn poll_rates(
    mut client: ControlClient,
    mut window: Window,
    target: &Target,
    sender: mpsc::Sender<Update>,
) {
    let mut next = Instant::now() + REFRESH_INTERVAL;
    loop {
        sleep_until(next).await;
        next = (next + REFRESH_INTERVAL).max(Instant::now());
        let rates = client.rates(&mut window).await;
        let is_lost = rates.is_err();
        let update = Update::Rates(rates.map(Box::new).map_err(|error| error.to_string()));
        if sender.send(update).await.is_err() {
            return;
        }
        if is_lost && let Ok(found) = target.connect().await {
            client = found;
        }
    }
}

/// Diagnoses the mesh periodically. A diagnosis can take seconds, so it uses its own session.
async fn poll_findings(target: &Target, sender: mpsc::Sender<Update>) {
    let mut cached = None;
    loop {
        let found = async {
            let mut client = match cached.take() {
                Some(client) => client,
                None => target.connect().await?,
            };
            let diagnosis = client.diagnose().await?;
            cached = Some(client);
            anyhow::Ok(diagnosis.findings)
        };
        if sender.send(Update::Findings(found.await.map_err(|error| error.to_string()))).await.is_err() {
            return;
        }
        sleep(DIAGNOSIS_INTERVAL).await;
    }
}

/// Reads key presses until the receiver is dropped.
fn read_keys(sender: &mpsc::Sender<Update>) {
    while !sender.is_closed() {
        let event = match event::poll(KEY_POLL_INTERVAL) {
            Ok(false) => continue,
            Ok(true) => event::read(),
            Err(error) => Err(error),
        };
        // Exit if the terminal is gone.
        let Ok(event) = event else { return };
        if sender.blocking_send(Update::Key(event)).is_err() {
            return;
        }
    }
}
