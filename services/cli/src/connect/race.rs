//! Races connection attempts to several nodes, and returns the first to succeed.

use std::{fmt, time::Duration};

use qmesh::{
    __cli::own_delay::retry_after_stalls,
    Address,
    diagnostics::{ControlClient, ControlError},
    net::DialError,
};
use tokio::{task::JoinSet, time::timeout};

use super::{identity::NamedIdentity, vacancy};

/// Delay before the next candidate is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(250);

/// An address where a node may listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// The name of the node, if it is known.
    pub(crate) name: Option<String>,
    pub(crate) address: Address,
}

/// The running attempts to reach a node. An attempt that fails returns the candidates that it tried.
pub(super) type Attempts = JoinSet<Result<ControlClient, Vec<FailedAttempt>>>;

/// A failed connection attempt. It displays as one human-readable line.
#[derive(Clone, Debug)]
pub(super) struct FailedAttempt {
    pub(super) candidate: Candidate,
    why: Cause,
}

#[derive(Clone, Debug)]
enum Cause {
    /// A node responded, but refused this command's connection.
    RefusedByNode(String),
    /// A node responded, but this command refused the node.
    RefusedByCommand(String),
    /// This command's own certificate is unusable.
    OwnCertificate(String),
    Other(String),
}

/// Waits for the first attempt that reaches a node.
///
/// # Errors
/// Returns every failed attempt, in the order in which they failed.
///
/// # Cancel safety
/// Cancelling aborts all attempts.
pub(super) async fn first_success(mut attempts: Attempts) -> Result<ControlClient, Vec<FailedAttempt>> {
    let mut tried = Vec::new();
    while let Some(attempt) = attempts.join_next().await {
        match attempt {
            Ok(Ok(client)) => return Ok(client),
            Ok(Err(failed)) => tried.extend(failed),
            // The panic's message is on standard error already.
            Err(_panicked) => {}
        }
    }
    Err(tried)
}

/// Connects to the first candidate that responds. The next candidate is tried as soon as an attempt fails, or
/// after `HEAD_START`. `time_limit` is the timeout for each attempt.
///
/// # Errors
/// As [`first_success`].
///
/// # Cancel safety
/// As [`first_success`].
pub(super) async fn connect(
    caller: NamedIdentity,
    candidates: Vec<Candidate>,
    time_limit: Duration,
) -> Result<ControlClient, Vec<FailedAttempt>> {
    let (mut attempts, mut tried) = (Attempts::new(), Vec::new());
    for candidate in candidates {
        attempts.spawn(attempt(caller.clone(), candidate, time_limit));
        match timeout(HEAD_START, attempts.join_next()).await {
            Ok(Some(Ok(Ok(client)))) => return Ok(client),
            Ok(Some(Ok(Err(failed)))) => tried.extend(failed),
            // The attempt panicked or is slow.
            Ok(Some(Err(_)) | None) | Err(_) => {}
        }
    }
    first_success(attempts).await.map_err(|last| [tried, last].concat())
}

async fn attempt(
    caller: NamedIdentity,
    candidate: Candidate,
    time_limit: Duration,
) -> Result<ControlClient, Vec<FailedAttempt>> {
    let mut waited =
        retry_after_stalls(time_limit, || dial(&caller, &candidate.address), Result::is_err).await;
    let dialled = match waited.output.take().unwrap_or_else(|| Err(Cause::Other("no answer".to_owned()))) {
        Err(Cause::Other(why)) => Err(Cause::Other(waited.explain(&why))),
        dialled => dialled,
    };
    let mut client = dialled.map_err(|why| vec![FailedAttempt { candidate, why }])?;
    // A slow issuer must not make the node count as unreachable, so this is outside of the time limit.
    client.renew_certificate(&caller.identity, &caller.name).await;
    Ok(client)
}

async fn dial(caller: &NamedIdentity, address: &Address) -> Result<ControlClient, Cause> {
    tokio::select! {
        dialled = ControlClient::dial(address, &caller.identity, &caller.name) => {
            dialled.map_err(|error| Cause::of(error, address))
        }
        () = vacancy::wait_for_closed_port(address) => {
            Err(Cause::Other("nothing is listening there".to_owned()))
        }
    }
}

// === impl FailedAttempt ===

impl FailedAttempt {
    /// Describes the problem with this command's own certificate, if that was the cause.
    pub(super) fn certificate_problem(&self) -> Option<&str> {
        if let Cause::OwnCertificate(why) = &self.why { Some(why) } else { None }
    }

    /// Describes which side refused the connection and why, if the node responded.
    pub(super) fn refusal(&self) -> Option<String> {
        matches!(self.why, Cause::RefusedByNode(_) | Cause::RefusedByCommand(_)).then(|| self.why.to_string())
    }
}

impl fmt::Display for FailedAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Candidate { name, address } = &self.candidate;
        match name {
            Some(name) => write!(f, "tried {name} at {address}: {}", self.why),
            None => write!(f, "tried {address}: {}", self.why),
        }
    }
}

// === impl Cause ===

impl Cause {
    fn of(error: ControlError, address: &Address) -> Self {
        match error {
            ControlError::Dial(error) if error.is_not_accepting() => {
                Self::Other("it is not accepting sessions".to_owned())
            }
            ControlError::Dial(DialError::RefusedByPeer { reason, .. }) | ControlError::Hello(reason) => {
                Self::RefusedByNode(reason)
            }
            ControlError::Dial(DialError::RefusedPeer { reason, .. }) => Self::RefusedByCommand(reason),
            ControlError::Identity(error) => Self::OwnCertificate(error.to_string()),
            other => {
                // Strip the address from dial errors, since the printed line already includes it.
                let (why, address) = (other.to_string(), format!("{address}: "));
                Self::Other(why.strip_prefix(&address).map_or_else(|| why.clone(), str::to_owned))
            }
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RefusedByNode(reason) => write!(f, "it refused this command: {reason}"),
            Self::RefusedByCommand(reason) => write!(f, "this command refused it: {reason}"),
            Self::OwnCertificate(why) | Self::Other(why) => f.write_str(why),
        }
    }
}
