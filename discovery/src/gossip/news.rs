//! Immediate forwarding of new records. Without it, a record in a partially connected mesh would wait at
//! every hop for the next exchange (a periodic round of gossip between two peers).

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::{
    filter::{Filter, KEY, VerifiedRecord},
    member::address_of,
    wire::{Entry, MemberId, Message, NodeDelta, Status},
};
use crate::{NodeRecord, config::MESSAGE_BYTES_MAX};

/// Maximum new records that a received message may contain for them to be forwarded immediately. A message
/// with more is the initial sync of a node that just joined, and the other peers already have those records.
pub(super) const FORWARDED_RECORDS_MAX: usize = 8;

/// The minimum interval between two forwarding messages. Records that arrive in between are batched.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// The target size of a batch in bytes. Once a message reaches it, further records wait for the next message.
const BATCH_BYTES: usize = MESSAGE_BYTES_MAX / 2;

/// The peers to which a record is forwarded. Each variant includes the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    Neighbours,
    /// All connected peers. Some may have no session with their own neighbours.
    Connected,
}

/// The queue of nodes whose new records are waiting to be forwarded.
#[derive(Default)]
pub(super) struct RelayQueue {
    /// The nodes whose records have not been forwarded yet.
    pending: BTreeMap<NodeId, Audience>,
    /// The peer that sent all pending records, if they have a single source.
    from: Option<NodeId>,
    /// The earliest time for the next message.
    next_at: Option<Instant>,
}

/// Records to forward to peers other than `except`.
pub(super) struct Relay {
    delta: Vec<(NodeDelta, Audience)>,
    except: Option<NodeId>,
}

impl Relay {
    /// The message for a peer, if any. `group` is the smallest audience that includes the peer. The message
    /// omits the peer's own record.
    pub(super) fn message_for(&self, peer: NodeId, group: Audience) -> Option<Vec<u8>> {
        let records = self.delta.iter().filter(|(_, audience)| group <= *audience).map(|(node, _)| node);
        let delta: Vec<_> = records.filter(|node| node.member.address != address_of(peer)).cloned().collect();
        (self.except != Some(peer) && !delta.is_empty()).then(|| Message::Ack { delta }.encode())
    }
}

impl RelayQueue {
    /// Queues new records that a peer has sent.
    pub(super) fn enqueue(
        &mut self,
        from: NodeId,
        records: impl ExactSizeIterator<Item = (NodeId, Audience)>,
    ) {
        if records.len() == 0 || records.len() > FORWARDED_RECORDS_MAX {
            return;
        }
        let is_first = self.pending.is_empty();
        self.from = if is_first || self.from == Some(from) { Some(from) } else { None };
        self.pending.extend(records);
    }

    /// When the next message is due; `None` if no records are pending.
    pub(super) fn due_at(&self, now: Instant) -> Option<Instant> {
        (!self.pending.is_empty()).then(|| self.next_at.unwrap_or(now))
    }

    /// The next message, if it is due.
    pub(super) fn take(&mut self, filter: &Filter, now: Instant) -> Option<Relay> {
        self.due_at(now).filter(|due_at| *due_at <= now)?;
        self.next_at = Some(now + BATCH_INTERVAL);
        let (mut delta, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some((id, audience)) = self.pending.pop_first()
        {
            // Skip a node that the filter has dropped since its record was queued.
            let Some(VerifiedRecord { record, text }) = filter.newest(id) else { continue };
            bytes += text.len();
            delta.push((delta_of(record, text), audience));
        }
        let except = self.from;
        (!delta.is_empty()).then_some(Relay { delta, except })
    }
}

/// Wraps a record in a delta for an `Ack` message, which chitchat accepts without a preceding request.
pub(super) fn delta_of(record: &NodeRecord, text: &str) -> NodeDelta {
    let entry =
        Entry { key: KEY.to_owned(), value: text.to_owned(), version: record.version, status: Status::Set };
    let member = MemberId::new(record.id, record.generation);
    NodeDelta { member, gc_version: 0, from: 0, entries: vec![entry], newest: None }
}

#[cfg(test)]
mod tests {
    use qmesh_transport::{Authority, Credentials, Identity};

    use super::*;
    use crate::{
        Announcement,
        now::Now,
        record::{Order, Sealed},
    };

    const PEER: NodeId = NodeId::from_bytes([9; 16]);

    /// A filter for the first of `nodes`, which has verified the records of the others.
    fn filter_with(nodes: &[Credentials]) -> Filter {
        let mut filter = Filter::new(nodes[0].clone(), 100);
        let announcement = Announcement::ready();
        let order = Order { incarnation: 1, generation: 1, version: 1 };
        for node in &nodes[1..] {
            let sealed = Sealed::seal(node, order, &announcement).unwrap();
            let delta = vec![delta_of(&sealed.record, &sealed.text)];
            filter.check_message(PEER, Message::Ack { delta }, Now::read());
        }
        filter
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_update_is_sent_immediately_and_later_ones_are_batched() {
        let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
        let nodes: Vec<_> =
            (0..4).map(|number| identity.credentials(&format!("n{number}")).unwrap()).collect();
        let filter = filter_with(&nodes);
        let id = |at: usize| nodes[at].id();
        let update = |at| (id(at), Audience::Connected);
        let message = |relay: &Relay, peer| relay.message_for(peer, Audience::Neighbours);
        let records = |relay: &Relay, peer| match Message::decode(&message(relay, peer).unwrap()).unwrap() {
            Message::Ack { delta } => delta.len(),
            other => panic!("{other:?}"),
        };
        let mut queue = RelayQueue::default();
        assert_eq!(queue.due_at(Instant::now()), None);
        queue.enqueue(PEER, [update(1)].into_iter());
        let first = queue.take(&filter, Instant::now()).expect("the first update is due at once");
        assert_eq!(records(&first, id(2)), 1);
        assert_eq!([PEER, id(1)].map(|peer| message(&first, peer)), [None, None], "its source and its owner");

        queue.enqueue(PEER, [update(2)].into_iter());
        queue.enqueue(id(1), [(id(3), Audience::Neighbours)].into_iter());
        assert!(queue.take(&filter, Instant::now()).is_none(), "the next batch is not due yet");
        tokio::time::advance(BATCH_INTERVAL).await;
        let second = queue.take(&filter, Instant::now()).unwrap();
        assert_eq!([PEER, id(1), id(2)].map(|peer| records(&second, peer)), [2, 2, 1]);
        assert!(second.message_for(PEER, Audience::Connected).is_some());
        assert_eq!(
            second.message_for(id(2), Audience::Connected),
            None,
            "only neighbours get the other record"
        );
        assert_eq!(queue.due_at(Instant::now()), None);

        let many: Vec<_> = (0..=FORWARDED_RECORDS_MAX).map(|_| update(1)).collect();
        queue.enqueue(PEER, many.into_iter());
        assert_eq!(queue.due_at(Instant::now()), None, "records received on joining are not forwarded");
    }
}
