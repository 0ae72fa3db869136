//! The owners of names, and the part that all three kinds share: rights, revisions and subscriptions.
//!
//! An owner publishes a change in the turn that makes it. The output gate of durable entities holds the item
//! until the change is stored.

#[cfg(feature = "documents")]
pub(crate) mod document;
pub(crate) mod map;
pub(crate) mod presence;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use qmesh::{Context, Receiver};

use crate::{
    access::{self, Access, Right},
    census::{Census, Kind, Tracked},
    error::Error,
    feed::{End, Feed},
    limits::{self, PIECE_BYTES},
    protocol::{Checked, Item, Position, Record},
};

/// How long an owner without calls stays in memory. Each replica calls it every two seconds.
pub(crate) const OWNER_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The job that loads an owner has run before any call.
const LOADED: &str = "the owner is loaded before its first call";

#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) access: Access,
    pub(crate) memory_max: usize,
}

struct Owner {
    settings: Settings,
    name: Arc<str>,
    position: Position,
    feed: Feed<Item>,
    tracked: Tracked,
}

impl Owner {
    fn new(cx: &Context, kind: Kind, name: &str, revision: u64) -> Result<Self, Error> {
        let settings = cx.dependency::<Settings>().clone();
        limits::check_name(name)?;
        let (node, name) = (cx.node_ref(), Arc::<str>::from(name));
        let tracked = Census::of(&node).track(kind, Arc::clone(&name), true);
        tracked.update(|row| row.revision = revision);
        let position = Position { activation: node.random(), revision };
        let owner = Self { settings, name, position, feed: Feed::new(), tracked };
        owner.check_memory(0).map(|()| owner)
    }

    fn require(&self, cx: &Context, needed: Right) -> Result<Right, Error> {
        access::check(&self.settings.access, cx, &self.name, needed)
    }

    fn check(&self, cx: &Context) -> Result<Checked, Error> {
        Ok(Checked { position: self.position, right: self.require(cx, Right::Read)? })
    }

    /// Checks that the node's owners may take `more` bytes.
    fn check_memory(&self, more: usize) -> Result<(), Error> {
        let limit = self.settings.memory_max;
        if self.tracked.owned_bytes() + more > limit {
            return Err(Error::Unavailable(format!(
                "the open maps and documents exceed this instance's limit of {limit} bytes; add an instance, or \
                 raise `memory_max`"
            )));
        }
        Ok(())
    }

    const fn next_revision(&self) -> u64 {
        self.position.revision + 1
    }

    /// Publishes a change, which has the next revision.
    fn publish(&mut self, item: Item) {
        self.position.revision += 1;
        self.feed.publish(&[item]);
        self.tracked.count_change(self.position.revision);
        self.count_readers();
    }

    /// Counts a change that no item can carry. The subscriptions end, so that their readers start over.
    #[cfg(feature = "documents")]
    fn publish_gap(&mut self) {
        self.feed = Feed::new();
        self.publish(Item::Piece(Vec::new()));
    }

    fn count_readers(&mut self) {
        let readers = self.feed.readers();
        self.tracked.update(|row| row.readers = readers);
    }

    fn subscribe<'a>(
        &mut self,
        cx: &Context,
        records: impl Iterator<Item = &'a Arc<Record>>,
    ) -> Result<Receiver<Item>, Error> {
        self.require(cx, Right::Read)?;
        let (mut snapshot, mut piece, mut bytes) = (Vec::new(), Vec::new(), 0);
        for record in records {
            piece.push(Arc::clone(record));
            bytes += record.bytes();
            if bytes >= PIECE_BYTES {
                snapshot.push(Item::Piece(std::mem::take(&mut piece)));
                bytes = 0;
            }
        }
        snapshot.extend([Item::Piece(piece), Item::Synced(self.position)]);
        let changes = stream::try_unfold(self.feed.subscribe(), |mut reader| async {
            match reader.next().await {
                Ok(item) => Ok(Some((item, reader))),
                Err(End::Closed) => Ok(None),
                Err(End::Lagged) => Err(Error::Unavailable("this node has fallen behind".to_owned()).into()),
            }
        });
        self.count_readers();
        Ok(Receiver::from_stream(stream::iter(snapshot).map(Ok).chain(changes).take_until(cx.draining())))
    }
}
