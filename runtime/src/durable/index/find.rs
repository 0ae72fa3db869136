//! The caller's side of an index.

use std::{fmt::Display, sync::Arc};

use crate::{
    call::CallError,
    client::{Client, ServiceClient},
    contract::Status,
    durable::{admin, admin::StateAdminClient},
};

/// Lets the client of a durable service look up entities by an [index](crate::Server::index).
pub trait Find: ServiceClient {
    /// Selects the entities that have this value in an index. Rules must allow `state.SERVICE/find`.
    fn find(&self, index: &str, value: impl Display) -> Keys {
        let client = self.as_client();
        let admin = Client::named(Arc::clone(client.node()), &admin::name(client.service_name()));
        let mut admin = StateAdminClient::from_client(admin);
        if let Some(guest) = &client.route().spec.guest {
            admin = admin.on_behalf_of(guest);
        }
        Keys { admin, index: index.to_owned(), value: value.to_string(), after: None }
    }
}

impl<T: ServiceClient> Find for T {}

/// A cursor over the keys that [`Find::find`] selects, in byte order.
#[derive(Debug)]
#[must_use = "it does nothing until a page is requested"]
pub struct Keys {
    admin: StateAdminClient,
    index: String,
    value: String,
    after: Option<String>,
}

impl Keys {
    /// Continues after this key.
    pub fn after(self, key: &str) -> Self {
        Self { after: Some(key.to_owned()), ..self }
    }

    /// Returns the next `limit` keys, at most 1000. A shorter page is the last. Each page reflects all changes
    /// that were confirmed before it was requested.
    ///
    /// # Errors
    /// `NotFound` for an unknown index, and `Unavailable` during a backfill or an outage of the store.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn page(&mut self, limit: usize) -> Result<Vec<String>, CallError<Status>> {
        let keys = self.admin.find(&self.index, &self.value, self.after.clone(), limit).await?;
        self.after = keys.last().cloned().or_else(|| self.after.take());
        Ok(keys)
    }
}
