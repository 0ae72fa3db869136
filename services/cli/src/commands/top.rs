//! `qmesh top`: a live dashboard of the mesh.

use std::{
    io::{self, IsTerminal as _},
    process::ExitCode,
    thread,
    time::Duration,
};

use qmesh::{
    ControlClient, Finding,
    rates::{MeshRates, Window},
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
    exit::Problem,
    output::{self, OutputFormat},
    text,
    top::{self, KeyAction, ViewState},
};

/// Refresh interval.
const SECOND: Duration = Duration::from_secs(1);
/// The time between two diagnoses.
const DIAGNOSIS_PAUSE: Duration = Duration::from_secs(3);
/// Capacity of the queue of key presses.
const KEYS: usize = 64;
/// Interval at which the keyboard thread checks whether it should exit.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Shows the dashboard until the user quits, or prints one snapshot as JSON.
///
/// # Errors
/// No node answers, or there is no terminal.
pub(crate) async fn run(target: Target, output: OutputFormat) -> anyhow::Result<ExitCode> {
    if output == OutputFormat::Json {
        return print(&target).await;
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
    let mut window = Window::new();
    let first = client.rates(&mut window).await?;
    let mut screen = Screen(ratatui::try_init()?);
    let follow_both = async |told: mpsc::Sender<News>| {
        tokio::join!(follow(client, window, &target, told.clone()), Box::pin(follow_findings(&target, told)));
    };
    show(&mut screen.0, follow_both, first).await?;
    Ok(ExitCode::SUCCESS)
}

/// A guard that restores the terminal on drop.
struct Screen(DefaultTerminal);

impl Drop for Screen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// The output of `-o json`.
#[derive(serde::Serialize)]
struct Printed {
    #[serde(flatten)]
    rates: MeshRates,
    findings: Vec<Finding>,
}

async fn print(target: &Target) -> anyhow::Result<ExitCode> {
    let mut client = target.connect().await?;
    let mut window = Window::new();
    client.rates(&mut window).await?;
    sleep(SECOND).await;
    let rates = client.rates(&mut window).await?;
    let findings = client.diagnose().await?.findings;
    client.close().await;
    output::json(&Printed { rates, findings })?;
    Ok(ExitCode::SUCCESS)
}

/// An event that updates the screen.
enum News {
    Key(Event),
    Rates(Result<Box<MeshRates>, String>),
    Findings(Result<Vec<Finding>, String>),
}

async fn show(
    terminal: &mut DefaultTerminal,
    follow: impl AsyncFnOnce(mpsc::Sender<News>),
    mut rates: MeshRates,
) -> anyhow::Result<()> {
    let (told, mut news) = mpsc::channel(KEYS);
    let keys = told.clone();
    thread::spawn(move || read_keys(&keys));
    let follow = follow(told);
    tokio::pin!(follow);
    let mut look = ViewState::new();
    let has_colours = output::has_colours(&io::stdout());
    loop {
        terminal.draw(|frame| {
            top::draw(frame, &look, &rates);
            if !has_colours {
                top::strip_colours(frame);
            }
        })?;
        let next = tokio::select! {
            biased;
            next = news.recv() => next,
            () = &mut follow => None,
        };
        match next {
            None => return Ok(()),
            Some(News::Key(Event::Key(key))) if key.kind != KeyEventKind::Release => {
                if look.press(key, &rates) == KeyAction::Quit {
                    return Ok(());
                }
            }
            Some(News::Key(_)) => {}
            Some(News::Rates(Err(why))) => look.missed(why),
            Some(News::Rates(Ok(newer))) if !look.is_paused() => {
                look.saw(&newer);
                rates = *newer;
            }
            Some(News::Findings(found)) if !look.is_paused() => look.diagnosed(found),
            Some(News::Rates(Ok(_)) | News::Findings(_)) => {}
        }
    }
}

/// Polls the mesh every second, and switches to another node if the connection is lost.
async fn follow(mut client: ControlClient, mut window: Window, target: &Target, told: mpsc::Sender<News>) {
    let mut next = Instant::now() + SECOND;
    loop {
        sleep_until(next).await;
        next = (next + SECOND).max(Instant::now());
        let rates = client.rates(&mut window).await;
        let is_lost = rates.is_err();
        let news = News::Rates(rates.map(Box::new).map_err(|error| error.to_string()));
        if told.send(news).await.is_err() {
            return;
        }
        if is_lost && let Ok(found) = target.connect().await {
            client = found;
        }
    }
}

/// Diagnoses the mesh periodically. A diagnosis can take seconds, so it uses its own session.
async fn follow_findings(target: &Target, told: mpsc::Sender<News>) {
    let mut kept = None;
    loop {
        let found = async {
            let mut client = match kept.take() {
                Some(client) => client,
                None => target.connect().await?,
            };
            let diagnosis = client.diagnose().await?;
            kept = Some(client);
            anyhow::Ok(diagnosis.findings)
        };
        if told.send(News::Findings(found.await.map_err(|error| error.to_string()))).await.is_err() {
            return;
        }
        sleep(DIAGNOSIS_PAUSE).await;
    }
}

/// Reads key presses until the receiver is dropped.
fn read_keys(to: &mpsc::Sender<News>) {
    while !to.is_closed() {
        let event = match event::poll(KEY_POLL_INTERVAL) {
            Ok(false) => continue,
            Ok(true) => event::read(),
            Err(error) => Err(error),
        };
        // The terminal is gone, so there is no user left.
        let Ok(event) = event else { return };
        if to.blocking_send(News::Key(event)).is_err() {
            return;
        }
    }
}
