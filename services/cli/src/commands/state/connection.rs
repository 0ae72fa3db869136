//! A connection to the service that administers a durable service's store.

use qmesh::{
    CallError, Code, Status, calls::ServiceError, diagnostics::ControlClient, durable::STATE_PREFIX,
};
use qmesh_terminal::exit::{Exit, Problem};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    commands::services,
    connect::{EndOfHeading, Target, identity::client_identity},
    stock_calls::{TIMEOUTS, connect_to_server},
};

#[derive(Debug, clap::Args)]
pub(super) struct Service {
    /// The durable service, for example shop.Customer.
    #[arg(value_name = "SERVICE")]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) target: Target,
    #[command(flatten)]
    _end: EndOfHeading,
}

/// A connection to a node with the service's store.
pub(crate) struct Connection {
    pub(super) client: ControlClient,
    /// The name of the service that administers the store.
    pub(super) admin: String,
}

impl Connection {
    pub(super) async fn open(Service { name, target, .. }: &Service) -> anyhow::Result<Self> {
        let caller = client_identity(&target.identity)?;
        let admin = format!("{STATE_PREFIX}{name}");
        let error = match Box::pin(connect_to_server(target, &caller, &admin, ".durable(store)")).await {
            Ok(client) => return Ok(Self { client, admin }),
            Err(error) => error,
        };
        let Ok(mut client) = target.connect_as(&caller).await else { return Err(error) };
        let explained = explain_missing(&mut client, name, error).await;
        client.close().await;
        Err(explained?)
    }

    /// Directs the following calls to another service of the node.
    pub(super) fn of(&mut self, service: &str) -> &mut Self {
        self.admin = format!("{STATE_PREFIX}{service}");
        self
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        arguments: Value,
    ) -> anyhow::Result<T> {
        let arguments = arguments.to_string().parse()?;
        let response = self.client.call_text(&self.admin, method, arguments, TIMEOUTS.answer).await?;
        Ok(serde_json::from_str(response.map_err(problem)?.as_str())?)
    }
}

/// Replaces `error` with a better one if the service is unknown or not durable.
pub(super) async fn explain_missing(
    client: &mut ControlClient,
    name: &str,
    error: anyhow::Error,
) -> anyhow::Result<anyhow::Error> {
    let admin = format!("{STATE_PREFIX}{name}");
    let is_durable = services::find(client, &admin).await?.is_ok_and(|found| found == admin);
    Ok(match services::find(client, name).await? {
        _ if is_durable => error,
        Ok(found) if found == name => {
            Problem::usage(format!("{name} is not durable")).hint("serve it with `.durable(store)`").into()
        }
        Ok(found) => Problem::usage(format!("no node serves {name}; did you mean {found}?")).into(),
        Err(unknown) => unknown.typo_error(name, Exit::NotSent).into(),
    })
}

pub(crate) fn problem(error: CallError<ServiceError<impl ToString>>) -> Problem {
    let text = match error {
        CallError::Failed(failure) => return failure.into(),
        CallError::Service(ServiceError(status)) => status.to_string(),
    };
    match serde_json::from_str(&text) {
        Ok(Status { code: Code::Unavailable, message }) => {
            Problem::new(Exit::Unknown, message).hint("`qmesh doctor` says what is wrong with the store")
        }
        Ok(Status { message, .. }) => Problem::new(Exit::ServiceError, message),
        Err(_later_version) => Problem::new(Exit::ServiceError, text),
    }
}
