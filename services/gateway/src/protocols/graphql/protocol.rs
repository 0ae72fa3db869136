//! The server side of `graphql-transport-ws`, as a sans-I/O state machine.

use std::{collections::BTreeMap, time::Duration};

use futures_util::stream::{AbortHandle, AbortRegistration};
use qmesh_ingress::budget::Account;
use qmesh_ingress::headers;
use serde::Deserialize;
use serde_json::{Map, Value, json, value::RawValue};

use super::{
    error::{Error, Refusal},
    parameters::{Parameters, ParametersError},
};

/// The name of the subprotocol.
pub(super) const PROTOCOL: &str = "graphql-transport-ws";
/// Maximum length of an operation id. A longer id closes the socket with 4400.
const ID_BYTES_MAX: usize = 256;

/// The protocol state of one socket.
pub(super) struct ProtocolState {
    /// Whether another operation may run beside this many. If not, it gets an error.
    admits: Box<dyn Fn(usize) -> bool + Send + Sync>,
    is_initialised: bool,
    running: BTreeMap<String, AbortHandle>,
}

/// The action that a message requires from the server.
pub(super) enum Step {
    Nothing,
    Send(String),
    /// Authenticate the caller, then send [`acknowledgement`] or close the socket.
    Admit {
        token: Option<String>,
        /// The timeout of each call.
        timeout: Option<Duration>,
    },
    /// Run an operation until `stop` aborts it, and pass its events to [`ProtocolState::encode_event`].
    Start {
        id: String,
        parameters: Parameters,
        stop: AbortRegistration,
    },
}

/// An event from an operation.
pub(super) enum Event {
    /// A response in JSON.
    Next(Vec<u8>),
    /// The operation was rejected, or failed midstream.
    Error(Refusal),
    Complete,
}

/// The reason the server closes a socket.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Close {
    #[error("The gateway is stopping")]
    Stopping,
    #[error("The client does not read or does not answer pings")]
    Unresponsive,
    #[error("The message is too long")]
    TooLong,
    #[error("The gateway's memory budget is exhausted")]
    OutOfMemory,
    #[error("{0}")]
    BadMessage(&'static str),
    #[error("Unauthorized")]
    NotInitialised,
    #[error("Forbidden")]
    Forbidden,
    #[error("The token or certificate is no longer valid")]
    Expired,
    #[error("Subprotocol not acceptable")]
    WrongProtocol,
    #[error("Connection initialisation timeout")]
    InitialisationTimeout,
    #[error("Subscriber for {0} already exists")]
    IdInUse(String),
    #[error("Too many initialisation requests")]
    InitialisedTwice,
}

#[derive(Deserialize)]
struct Message<'a> {
    #[serde(rename = "type")]
    kind: String,
    id: Option<String>,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
}

pub(super) fn acknowledgement() -> String {
    r#"{"type":"connection_ack"}"#.to_owned()
}

// === impl ProtocolState ===

impl ProtocolState {
    pub(super) fn new(admits: impl Fn(usize) -> bool + Send + Sync + 'static) -> Self {
        Self { admits: Box::new(admits), is_initialised: false, running: BTreeMap::new() }
    }

    /// Handles a message. `account` is charged for an operation's variables.
    pub(super) fn receive(&mut self, text: &str, account: &Account) -> Result<Step, Close> {
        // Require an object, because serde would read the fields from an array too.
        let message = serde_json::from_str(text).ok().filter(|_| text.trim_start().starts_with('{'));
        let Message { kind, id, payload } =
            message.ok_or(Close::BadMessage("A message must be a JSON object with a type"))?;
        let payload = payload.map(RawValue::get);
        if payload.is_some_and(|payload| !payload.starts_with('{')) {
            return Err(Close::BadMessage("The payload must be an object"));
        }
        let id = id.filter(|id| (1..=ID_BYTES_MAX).contains(&id.len()));
        let id = id.ok_or(Close::BadMessage("The id is missing, empty or too long"));
        match kind.as_str() {
            "connection_init" if self.is_initialised => Err(Close::InitialisedTwice),
            "connection_init" => {
                self.is_initialised = true;
                admission(payload.unwrap_or("{}"))
            }
            "ping" => Ok(Step::Send(r#"{"type":"pong"}"#.to_owned())),
            "pong" => Ok(Step::Nothing),
            "subscribe" => self.subscribe(id?, payload.unwrap_or_default(), account),
            "complete" => {
                // The operation may already have finished.
                self.running.remove(&id?).inspect(AbortHandle::abort);
                Ok(Step::Nothing)
            }
            _ => Err(Close::BadMessage("This message type is not valid from a client")),
        }
    }

    /// Encodes an event of an operation that has not been stopped.
    pub(super) fn encode_event(&mut self, id: &str, event: Event) -> String {
        if !matches!(event, Event::Next(_)) {
            self.running.remove(id).inspect(AbortHandle::abort);
        }
        match event {
            Event::Next(response) => {
                let (id, response) = (Value::from(id), String::from_utf8_lossy(&response));
                format!(r#"{{"type":"next","id":{id},"payload":{response}}}"#)
            }
            Event::Error(Refusal { errors }) => {
                json!({"type": "error", "id": id, "payload": errors}).to_string()
            }
            Event::Complete => json!({"type": "complete", "id": id}).to_string(),
        }
    }

    fn subscribe(&mut self, id: String, payload: &str, account: &Account) -> Result<Step, Close> {
        let parameters = match Parameters::from_json(payload.as_bytes(), account) {
            Ok(parameters) => Ok(parameters),
            Err(ParametersError::Rejected(status)) => Err(Error::from(&status)),
            Err(ParametersError::Invalid(_)) => {
                return Err(Close::BadMessage("The payload needs a query, and variables must be an object"));
            }
        };
        if !self.is_initialised {
            return Err(Close::NotInitialised);
        }
        if self.running.contains_key(&id) {
            return Err(Close::IdInUse(id));
        }
        let running = self.running.len();
        if !(self.admits)(running) {
            let error = Error::limit_exceeded(format!(
                "this socket has reached its limit of {running} operations: complete one first"
            ));
            return Ok(Step::Send(self.encode_event(&id, Event::Error(error.into()))));
        }
        let parameters = match parameters {
            Ok(parameters) => parameters,
            Err(error) => return Ok(Step::Send(self.encode_event(&id, Event::Error(error.into())))),
        };
        let (handle, stop) = AbortHandle::new_pair();
        self.running.insert(id.clone(), handle);
        Ok(Step::Start { id, parameters, stop })
    }
}

/// Reads the payload of `connection_init`. It has `token`, or headers as in HTTP. Clients that are written
/// for Hasura nest the headers in `headers`.
fn admission(payload: &str) -> Result<Step, Close> {
    let Ok(payload) = serde_json::from_str::<Map<String, Value>>(payload) else {
        return Err(Close::BadMessage("The payload cannot be read"));
    };
    let nested = member(&payload, "headers").and_then(Value::as_object);
    // Clients commonly send an empty header while they have no value for it.
    let header = |name| {
        let mut values = [&payload].into_iter().chain(nested).filter_map(|headers| member(headers, name));
        values.find(|value| *value != "")
    };
    let bearer = |header: &'_ str| {
        let (scheme, token) = header.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_owned())
    };
    // Reject a malformed token, which must not fall back to anonymous access.
    let token = match (member(&payload, "token"), header("authorization")) {
        (Some(token), _) => Some(token.as_str().ok_or(Close::Forbidden)?.to_owned()),
        (None, Some(header)) => Some(header.as_str().and_then(bearer).ok_or(Close::Forbidden)?),
        (None, None) => None,
    };
    let timeout = header(headers::TIMEOUT).map(|value| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        headers::parse_timeout(&text).ok_or(Close::BadMessage(headers::TIMEOUT_USAGE))
    });
    Ok(Step::Admit { token, timeout: timeout.transpose()? })
}

/// Finds a member that is not null, ignoring the case of its key.
fn member<'a>(object: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    object
        .iter()
        .find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_null())
        .map(|(_, value)| value)
}

// === impl Close ===

impl Close {
    pub(super) fn code(&self) -> u16 {
        match self {
            Self::Stopping | Self::Unresponsive => 1001,
            Self::TooLong => 1009,
            Self::OutOfMemory => 1013,
            Self::BadMessage(_) => 4400,
            Self::NotInitialised => 4401,
            // Clients reconnect after 4403, and can then present a new token.
            Self::Forbidden | Self::Expired => 4403,
            Self::WrongProtocol => 4406,
            Self::InitialisationTimeout => 4408,
            Self::IdInUse(_) => 4409,
            Self::InitialisedTwice => 4429,
        }
    }
}
