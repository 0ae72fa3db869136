//! Waits for a gRPC server that is not up yet.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use qmesh::{Code, Status};
use tokio::time::{Instant, sleep, timeout};

use super::{ImportError, connection::Dialer, link::Link, reflection};

/// Timeout for one attempt to reach a server that is not up yet.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between attempts to reach a server that is not up yet.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between the warnings that an import is still waiting for its server.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// Resolves once the server responds to a gRPC call, with any status except `UNAVAILABLE`.
///
/// # Errors
/// TLS rejects the server. That is a configuration error, which waiting does not fix.
pub(super) async fn wait(link: &Link, dialer: &Dialer) -> Result<(), ImportError> {
    let mut next_warning = Instant::now();
    loop {
        let calling = reflection::call(link, "/grpc.health.v1.Health/Check", Bytes::new());
        let why = match timeout(ATTEMPT_TIMEOUT, Box::pin(calling)).await {
            Ok(Err(ImportError::Unreachable(why))) if is_rejected(dialer).await => {
                return Err(ImportError::Unreachable(why));
            }
            Ok(Err(ImportError::Unreachable(why))) => why,
            Ok(Err(ImportError::Refused(Status { code: Code::Unavailable, message, .. }))) => {
                format!("it responds UNAVAILABLE: {message}")
            }
            Ok(_responded) => return Ok(()),
            Err(_late) => "it does not respond in time".to_owned(),
        };
        if Instant::now() >= next_warning {
            next_warning = Instant::now() + REMINDER_INTERVAL;
            tracing::warn!(target: "qmesh::import", server = %dialer.target, why, "waiting for the server");
        }
        link.disconnect();
        sleep(ATTEMPT_INTERVAL).await;
    }
}

/// Whether the TLS handshake fails, other than by a closed connection.
async fn is_rejected(dialer: &Dialer) -> bool {
    dialer.tls.is_some()
        && matches!(
            timeout(ATTEMPT_TIMEOUT, Box::pin(dialer.open(1, Arc::default()))).await,
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData
        )
}
