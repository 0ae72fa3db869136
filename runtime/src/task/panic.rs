//! The message and the place of a caught panic.

use std::{any::Any, collections::VecDeque, fmt, sync::Arc, thread::Thread};

use parking_lot::Mutex;
use qmesh_transport::panic_message;

/// Maximum length of a panic's message, in bytes. With its place, it still fits into an event.
const MESSAGE_BYTES_MAX: usize = 320;
/// Replaces a message that is unknown or withheld.
const ONLY_IN_OUTPUT: &str = "the message is only in the node's output";

/// The messages and places of the latest panics, newest first. Only a panic hook learns a place, and only `run`
/// installs one. The list is shared by all threads, because a panic may be resumed on another thread.
static PLACES: Mutex<VecDeque<Noted>> = Mutex::new(VecDeque::new());

/// A panic that the hook has seen.
struct Noted {
    message: String,
    place: String,
    thread: Thread,
}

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
        let place =
            PLACES.lock().iter().find(|noted| noted.message == message).map(|noted| noted.place.clone());
        Self { message, is_formatted: payload.is::<String>(), place }
    }

    /// Returns the message of the latest panic on a thread that cannot be joined.
    #[cfg_attr(not(feature = "mdns"), expect(dead_code, reason = "only mDNS has such a thread"))]
    pub(crate) fn last_message_on(thread: &str) -> String {
        for noted in &*PLACES.lock() {
            if noted.thread.name() == Some(thread) {
                return noted.message.clone();
            }
        }
        ONLY_IN_OUTPUT.to_owned()
    }

    /// Returns the panic without a message that may quote data.
    pub(crate) fn without_data(&self) -> Self {
        let message = if self.is_formatted { ONLY_IN_OUTPUT } else { self.message.as_str() };
        Self { message: message.to_owned(), is_formatted: false, place: self.place.clone() }
    }

    /// Remembers the place of a panic that is about to be caught.
    #[cfg(feature = "run")]
    pub(crate) fn note_place(panic: &std::panic::PanicHookInfo<'_>) {
        /// Maximum remembered places. It matters only while that many threads unwind at once.
        const PLACES_MAX: usize = 16;

        let Some(place) = panic.location() else { return };
        let mut places = PLACES.lock();
        places.push_front(Noted {
            message: message_of(panic.payload()),
            place: place.to_string(),
            thread: std::thread::current(),
        });
        places.truncate(PLACES_MAX);
    }
}

/// Returns the message as one short line, since it may quote a client's input.
fn message_of(payload: &(dyn Any + Send)) -> String {
    let message = panic_message(payload);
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
