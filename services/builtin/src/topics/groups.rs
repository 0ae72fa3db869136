//! Redistributes the messages of a queue group member that leaves.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::Instant;

use crate::topics::{
    Message, Topics,
    hub::Hub,
    subscriber::Subscriber,
    table::{ABSENCE_MAX, SUBSCRIPTIONS_MAX},
};

/// The queue group of each member that left recently, by subscription id. Other nodes may still send messages
/// for these members.
#[derive(Default)]
pub(super) struct DepartedMembers {
    groups: BTreeMap<u64, String>,
    order: VecDeque<(Instant, u64)>,
}

impl DepartedMembers {
    pub(super) fn add(&mut self, subscriber: &Subscriber, now: Instant) {
        if let Some(group) = &subscriber.request.group {
            self.groups.insert(subscriber.id, group.clone());
            self.order.push_back((now, subscriber.id));
            self.expire(now);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(&(left_at, id)) = self.order.front()
            && (self.order.len() > SUBSCRIPTIONS_MAX || now - left_at >= ABSENCE_MAX)
        {
            self.order.pop_front();
            self.groups.remove(&id);
        }
    }
}

impl Hub {
    /// Redirects a message that was meant for the group member `id` to another member. `hops` is the number
    /// of nodes that have already redirected the message.
    pub(super) fn redirect(&self, id: u64, message: &Message, hops: u8) {
        let current_group = self.subscriber(id).and_then(|member| member.request.group.clone());
        let mut subscribers = self.subscribers.lock();
        let group = current_group.as_ref().or_else(|| subscribers.departed.groups.get(&id));
        if !group.is_some_and(|group| self.publishing.lock().table.redirect(group, message, 0, hops)) {
            subscribers.dropped = subscribers.dropped.saturating_add(1);
        }
    }

    /// Closes a subscription that is no longer read. A group member's queued messages go to the other
    /// members.
    pub(super) fn abandon(&self, subscriber: &Subscriber) {
        subscriber.end();
        if subscriber.request.group.is_some() {
            for message in subscriber.update_queue(|queue| queue.take_all()) {
                self.redirect(subscriber.id, &message, 0);
            }
        }
        self.unsubscribe(subscriber);
    }
}

impl Topics {
    /// Closes this node's group members, and waits until their in-flight messages are redirected.
    pub(super) async fn leave_groups(&self) {
        let all = self.0.all_subscribers();
        all.iter().filter(|one| one.request.group.is_some()).for_each(|member| self.0.unsubscribe(member));
        if self.0.subscribers.lock().departed.groups.is_empty() {
            return;
        }
        // Subscribe to a dummy topic as a barrier: a node confirms a subscription only after all messages
        // that it sent earlier.
        if let Err(error) = self.subscribe("_LEAVING").await {
            tracing::warn!(target: "qmesh::topics", %error, "messages for queue groups may be lost");
        }
    }
}
