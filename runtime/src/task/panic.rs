//! The message and the place of a caught panic.

use std::{any::Any, collections::VecDeque, fmt, sync::Arc};

use parking_lot::Mutex;

/// Maximum length of a panic's message, in bytes. With its place, it still fits into an event.
const MESSAGE_BYTES_MAX: usize = 320;

/// The messages and places of the latest panics, newest first. Only a panic hook learns a place, and only `run`
/// installs one. The list is shared by all threads, because a panic may be resumed on another thread.
static PLACES: Mutex<VecDeque<(String, String)>> = Mutex::new(VecDeque::new());

/// A caught panic. It displays as `panicked at src/main.rs:7:9: MESSAGE`.
#[derive(Debug)]
pub(crate) struct Panic {
    message: String,
    /// Whether the message was built at run time, and may therefore quote data.
    is_formatted: bool,
    place: Option<String>,
}

/// Receives the panics of a group of tasks. The box keeps the pointer thin, since each entity has two.
pub(crate) type OnPanic = Arc<Box<dyn Fn(&Panic) + Send + Sync>>;

impl Panic {
    #[cold]
    pub(crate) fn of(payload: &(dyn Any + Send)) -> Self {
        let message = message_of(payload);
        let place = PLACES.lock().iter().find(|(known, _)| *known == message).map(|(_, place)| place.clone());
        Self { message, is_formatted: payload.is::<String>(), place }
    }

    /// Returns the panic without a message that may quote data.
    pub(crate) fn without_data(&self) -> Self {
        let message = if self.is_formatted {
            "the message is only in the node's output"
        } else {
            self.message.as_str()
        };
        Self { message: message.to_owned(), is_formatted: false, place: self.place.clone() }
    }

    /// Remembers the place of a panic that is about to be caught.
    #[cfg(feature = "run")]
    pub(crate) fn note_place(panic: &std::panic::PanicHookInfo<'_>) {
        /// Maximum remembered places. It matters only while that many threads unwind at once.
        const PLACES_MAX: usize = 16;

        let Some(place) = panic.location() else { return };
        let mut places = PLACES.lock();
        places.push_front((message_of(panic.payload()), place.to_string()));
        places.truncate(PLACES_MAX);
    }
}

/// Returns the message as one short line, since it may quote a client's input.
fn message_of(payload: &(dyn Any + Send)) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
    message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].replace(char::is_control, " ")
}

impl fmt::Display for Panic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Some(place) => write!(f, "panicked at {place}: {}", self.message),
            None => write!(f, "panicked: {}", self.message),
        }
    }
}

impl std::error::Error for Panic {}
