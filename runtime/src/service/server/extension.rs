//! The hooks through which a higher layer adds durability to a server.

use std::{
    any::Any,
    marker::PhantomData,
    sync::{Arc, OnceLock},
};

use super::{AnyServer, Server, SpawnableService};
use crate::{
    service::{Host, Lifecycle, LocalEndpoint, Serve, StoreStatus, entities},
    supervisor::{Work, looper},
};

/// The settings of the higher layer.
pub(crate) trait Extension: Any + Send + Sync {
    /// # Errors
    /// The settings are invalid.
    fn check(&self) -> Result<(), String>;
    /// Creates the companion of the service `main`.
    fn companion(&self, main: &str) -> Box<dyn AnyServer>;
}

/// Wraps each run of a service's entity manager.
pub(crate) type Around = Box<dyn Fn(Work) -> Work + Send + Sync>;

impl<C: Serve<S>, S: Send + 'static> Server<C, S> {
    /// Returns the extension, and makes `spawnable` start this server.
    pub(crate) fn extension<E: Extension>(
        &mut self,
        new: impl FnOnce() -> E,
        spawnable: fn(Self, Arc<dyn Host>) -> SpawnableService,
    ) -> &mut E {
        self.spawnable = spawnable;
        let extension: &mut dyn Any = &mut **self.extension.get_or_insert_with(|| Box::new(new()));
        extension.downcast_mut().expect("a server has one kind of extension")
    }

    /// Changes the contract to one that wraps it, and takes the extension out.
    pub(crate) fn wrap<D: Serve<S>, E: Extension>(self) -> (Server<D, S>, E) {
        let extension: Box<dyn Any> = self.extension.expect("the server has an extension");
        let server = Server {
            name: self.name,
            factory: self.factory,
            entities: self.entities,
            placement: self.placement,
            spawnable: Server::into_entity_manager,
            queue: self.queue,
            restart: self.restart,
            version: self.version,
            late_version: self.late_version,
            weight: self.weight,
            policies: self.policies,
            warm_up: self.warm_up,
            lifecycle: self.lifecycle,
            layers: self.layers,
            on_shard: self.on_shard,
            is_sequential: self.is_sequential,
            described: self.described,
            codecs: self.codecs,
            callback: self.callback,
            companions: self.companions,
            main: self.main,
            extension: None,
            contract: PhantomData,
        };
        (server, *extension.downcast().expect("a server has one kind of extension"))
    }

    pub(crate) const fn lifecycle_mut(&mut self) -> &mut Lifecycle<S> {
        &mut self.lifecycle
    }

    /// Announces a version that is known only after the service has started.
    pub(crate) fn late_version(self, version: Arc<OnceLock<String>>) -> Self {
        Self { late_version: Some(version), ..self }
    }

    /// Starts the entity manager of a durable service.
    pub(crate) fn start_with_store(
        self,
        host: Arc<dyn Host>,
        status: Arc<StoreStatus>,
        around: impl FnOnce(&Arc<LocalEndpoint<C>>) -> Around,
    ) -> SpawnableService {
        let (endpoint, parts, executor) = self.into_manager_parts(host);
        let endpoint = Arc::new(endpoint.with_store(status));
        let around = around(&endpoint);
        let spawn = looper(executor, move || around(entities::manage(Arc::clone(&parts))));
        SpawnableService { endpoint, spawn }
    }
}
