//! A program's logging, which goes to standard error.

use std::{
    env, fmt,
    io::{self, IsTerminal as _},
    sync::{Arc, OnceLock},
};

use clap::ValueEnum;
use tracing::{
    Event, Level,
    field::{Field, Visit as _},
    level_filters::LevelFilter,
};
use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    field::VisitOutput as _,
    fmt::{
        FmtContext, FormatEvent, FormatFields,
        format::{DefaultVisitor, Writer},
        time::FormatTime,
        writer::BoxMakeWriter,
    },
    layer::{Context, SubscriberExt as _},
    reload,
    util::SubscriberInitExt as _,
};

use crate::{
    call::LogSpan,
    events,
    run::{
        local_time,
        parse::names::{self, Match},
        terminal,
        wrap::WrappedLog,
    },
    telemetry::{
        log_source::{LIBRARIES, WORKER_TARGET},
        logs::TracingLayer,
    },
};

/// The log levels, from least to most verbose.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// The fields of info-level events that are hidden on a terminal: they are long, or only help to debug qmesh.
const HIDDEN_FIELDS: [&str; 3] = ["addresses", "dialled", "incarnation"];

/// The layer from [`add_layer`]. Unlike a reloadable layer, it takes no lock when a span is entered.
static ADDED_LAYER: OnceLock<BoxedLayer> = OnceLock::new();

/// The log of this process, whose filter can be replaced.
#[derive(Clone)]
pub struct Logs(Option<Arc<SetFilter>>);

type SetFilter = dyn Fn(EnvFilter) -> bool + Send + Sync;

/// A layer of the process's subscriber.
pub type BoxedLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// The log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Forwards events to [`ADDED_LAYER`].
struct AddedLayer;

/// Omits the records of workers, which print them themselves, unless the filter has a debug level.
struct WithoutWorkers<E>(E);

/// Prefixes each line with the time of day.
struct TimeOfDay;

/// Formats info-level mesh events for a terminal, without their [`HIDDEN_FIELDS`]. Omits the start of internal
/// services, and unwanted events about peers, unless the filter has a debug level.
struct BriefFormat<E> {
    /// The formatter for all other lines.
    full: E,
    is_terminal: bool,
    /// The setting `log_peers`.
    logs_peers: bool,
}

/// The default log filter of a node: the level `info`, but only the warnings of libraries. The mDNS library is
/// silenced, because mDNS is only one way to find nodes, so a network without multicast deserves no warning.
#[must_use]
pub fn of_a_node() -> String {
    format!("info,{}=warn,mdns_sd=off", LIBRARIES.join("=warn,"))
}

/// The filter in `RUST_LOG`. Other programs also read that variable, so an empty or invalid value counts as
/// unset.
#[must_use]
pub fn filter_from_env() -> Option<String> {
    let filter = env::var(EnvFilter::DEFAULT_ENV).ok();
    filter.filter(|filter| !filter.trim().is_empty() && EnvFilter::try_new(filter).is_ok())
}

/// Installs the logger, unless the program already has one. An invalid `filter` is ignored; validate it with
/// [`parse_filter`].
pub fn install(filter: &str, format: LogFormat, logs_peers: bool, writer: BoxMakeWriter) -> Logs {
    let is_terminal = io::stderr().is_terminal();
    let writer = if is_terminal && format == LogFormat::Text {
        BoxMakeWriter::new(WrappedLog(writer))
    } else {
        writer
    };
    // Turn off the layer's own error reports. It would write them to standard error too, and panic if that
    // fails.
    let printer = tracing_subscriber::fmt::layer().with_writer(writer).log_internal_errors(false);
    let printer: BoxedLayer = match format {
        LogFormat::Text => {
            let text = printer.compact().with_ansi(terminal::has_colours(&io::stderr())).with_target(false);
            let brief = |full| WithoutWorkers(BriefFormat { full, is_terminal, logs_peers });
            text.with_timer(TimeOfDay).map_event_format(brief).boxed()
        }
        LogFormat::Json => printer.json().with_ansi(false).map_event_format(WithoutWorkers).boxed(),
    };
    let filter = EnvFilter::try_new(filter).unwrap_or_else(|_| EnvFilter::new(of_a_node()));
    let (filter, handle) = reload::Layer::new(filter);
    let layers = printer.and_then(AddedLayer).and_then(TracingLayer::new());
    let is_installed = tracing_subscriber::registry().with(layers).with(filter).try_init().is_ok();
    if is_installed {
        LogSpan::allow_sharing();
    }
    Logs(is_installed.then(|| Arc::new(move |filter| handle.reload(filter).is_ok()) as Arc<SetFilter>))
}

/// Passes each event that the filter enables to `layer` too, from now on. Only the first call has an effect.
/// The layer is not told of spans.
pub fn add_layer(layer: BoxedLayer) {
    ADDED_LAYER.get_or_init(|| layer);
}

/// Parses a log filter: a level, or levels per target.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse_filter(text: &str) -> Result<String, String> {
    let with_hint = |what: String| format!("{what}; write for example info, or warn,qmesh=debug");
    for part in text.split(',').map(str::trim).filter(|part| !part.contains(['=', ':', '['])) {
        // Reject a misspelled level. It would be parsed as a target, which would silence everything else.
        if let Match::Close(level) = names::find(part, LEVELS) {
            return Err(with_hint(format!("`{part}` is not a log level; did you mean {level}?")));
        }
    }
    EnvFilter::try_new(text.trim()).map_err(|error| with_hint(error.to_string()))?;
    Ok(text.trim().to_owned())
}

/// Whether qmesh has marked a line as the regular start of an internal service.
fn is_internal(event: &Event<'_>) -> bool {
    let metadata = event.metadata();
    *metadata.level() == Level::INFO
        && metadata.target().starts_with("qmesh::")
        && has_value(event, "internal")
}

fn has_value(event: &Event<'_>, name: &str) -> bool {
    let mut is_found = false;
    event.record(&mut |field: &Field, _value: &dyn fmt::Debug| is_found |= field.name() == name);
    is_found
}

// === impl Logs ===

impl Logs {
    /// Replaces the filter. Returns `false` if the program installed its own logger.
    pub(super) fn set(&self, filter: &str) -> bool {
        let filter = EnvFilter::try_new(filter);
        self.0.as_ref().zip(filter.ok()).is_some_and(|(set, filter)| set(filter))
    }
}

impl_debug!(Logs, it => it.0.is_some());

// === impl AddedLayer ===

impl Layer<Registry> for AddedLayer {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, Registry>) {
        if let Some(layer) = ADDED_LAYER.get() {
            layer.on_event(event, context);
        }
    }
}

// === impl WithoutWorkers ===

impl<N, E> FormatEvent<Registry, N> for WithoutWorkers<E>
where
    N: for<'a> FormatFields<'a> + 'static,
    E: FormatEvent<Registry, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, Registry, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if event.metadata().target() == WORKER_TARGET && LevelFilter::current() < LevelFilter::DEBUG {
            return Ok(());
        }
        self.0.format_event(context, writer, event)
    }
}

// === impl BriefFormat ===

impl<N, E> FormatEvent<Registry, N> for BriefFormat<E>
where
    N: for<'a> FormatFields<'a> + 'static,
    E: FormatEvent<Registry, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, Registry, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let is_info_event = metadata.target() == events::TARGET && *metadata.level() == Level::INFO;
        let is_unwanted = !self.logs_peers && is_info_event && has_value(event, "peer");
        if (is_unwanted || is_internal(event)) && LevelFilter::current() < LevelFilter::DEBUG {
            return Ok(());
        }
        if !self.is_terminal || !is_info_event {
            return self.full.format_event(context, writer, event);
        }
        let now = local_time::now();
        if writer.has_ansi_escapes() {
            write!(writer, "\u{1b}[2m{now}\u{1b}[0m \u{1b}[32m INFO\u{1b}[0m ")?;
        } else {
            write!(writer, "{now}  INFO ")?;
        }
        let mut fields = DefaultVisitor::new(writer.by_ref(), true);
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if !HIDDEN_FIELDS.contains(&field.name()) {
                fields.record_debug(field, value);
            }
        });
        fields.finish()?;
        writeln!(writer)
    }
}

// === impl TimeOfDay ===

impl FormatTime for TimeOfDay {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        w.write_str(&local_time::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_filter_enables_the_program_and_only_the_warnings_of_libraries() {
        let filter: tracing_subscriber::filter::Targets = of_a_node().parse().unwrap();
        for target in ["shop::cart", "tower_defense", "qmesh::event", WORKER_TARGET] {
            assert!(filter.would_enable(target, &Level::INFO), "{target}");
        }
        for target in ["ractor::actor", "tower::buffer", "chitchat"] {
            assert!(!filter.would_enable(target, &Level::INFO) && filter.would_enable(target, &Level::WARN));
        }
        assert!(!filter.would_enable("mdns_sd", &Level::ERROR) && parse_filter(&of_a_node()).is_ok());
    }

    #[test]
    fn a_mistyped_level_does_not_silence_the_log() {
        for right in ["info", "INFO", " warn,qmesh=debug ", "off", "my_shop", "warn,shop::stock=trace"] {
            assert_eq!(parse_filter(right).as_deref(), Ok(right.trim()), "{right}");
        }
        for (wrong, expected) in [("inof", "did you mean info?"), ("warn,qmesh=lots", "for example info")] {
            let error = parse_filter(wrong).unwrap_err();
            assert!(error.contains(expected), "{wrong}: {error}");
        }
    }
}
