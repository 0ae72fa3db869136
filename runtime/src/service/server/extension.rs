//! The hooks through which a higher layer adds durability to a server.

use std::{any::Any, marker::PhantomData, sync::Arc};

use parking_lot::Mutex;

use super::{Extension, Server, SpawnableService, start::MakeAround};
use crate::service::{AnyContract, Host, Lifecycle, Serve, StoreStatus};

impl<C: Serve<S>, S: Send + 'static> Server<C, S> {
    /// Returns the extension, and makes `spawnable` start this server.
    pub(crate) fn extension<E: Extension>(
        &mut self,
        new: impl FnOnce() -> E,
        spawnable: fn(Self, Arc<dyn Host>) -> SpawnableService,
    ) -> &mut E {
        self.spawnable = spawnable;
        let extension: &mut dyn Any = &mut **self.settings.extension.get_or_insert_with(|| Box::new(new()));
        extension.downcast_mut().expect("a server has one kind of extension")
    }

    /// Changes the contract to one that wraps it, and takes the extension out.
    pub(crate) fn wrap<D: Serve<S>, E: Extension>(self) -> (Server<D, S>, E) {
        let Self { mut settings, factory, lifecycle, .. } = self;
        let extension: Box<dyn Any> = settings.extension.take().expect("the server has an extension");
        settings.contract = AnyContract::of::<D>();
        let server =
            Server { settings, factory, lifecycle, spawnable: Server::spawnable, contract: PhantomData };
        (server, *extension.downcast().expect("a server has one kind of extension"))
    }

    pub(crate) const fn lifecycle_mut(&mut self) -> &mut Lifecycle {
        &mut self.lifecycle
    }

    /// Announces a version that is known only after the service has started.
    pub(crate) fn late_version(mut self, version: Arc<Mutex<Option<String>>>) -> Self {
        self.settings.late_version = Some(version);
        self
    }

    /// Starts the entity manager of a durable service.
    pub(crate) fn start_with_store(
        self,
        host: Arc<dyn Host>,
        status: Arc<StoreStatus>,
        around: MakeAround,
    ) -> SpawnableService {
        self.erase().into_entity_manager(host, Some(status), around)
    }
}
